-- The tables and basic functions for locks, semaphores, elections and groups. Clients call one function for each
-- operation. @schema@ is replaced by the quoted name of the schema.
--
-- Each lock has a queue, called a turnstile. A claim in that queue is either admitted,
-- meaning that it holds the lock, or waiting. Claims are ordered by fencing token, and those up to the token `frontier`
-- are admitted. All times are microseconds since 1970 on the server's clock.
--
-- Isolation: every function first locks the turnstile's row, and only then reads the clock and the claims. Under READ
-- COMMITTED, each statement then sees what the previous owner of the row lock wrote. Under other isolation levels, it
-- would see the state from before it waited for the row lock. So the functions refuse to run under other levels.
--
-- Fast paths: taking a free lock, or joining a queue that already has waiters, writes the turnstile's row only once.
-- That write uses a time that was read before it waited for the row lock, so a lease may end a little early on the
-- server. That is safe, because the client counts its lease from before it sent the call.
--
-- A turnstile with only one claim stores it inline, in the columns from `alone` to `payload`. So acquiring and
-- releasing an uncontended lock take one UPDATE each. Operations without such a fast path first call `unfold`, which
-- moves the claim to the table `claim`.

CREATE TABLE @schema@.turnstile (
  id bigint GENERATED ALWAYS AS IDENTITY,
  address bytea PRIMARY KEY,           -- namespace, kind and name
  capacity bigint NOT NULL DEFAULT 0,
  channel text NOT NULL DEFAULT '',    -- the NOTIFY channel on which changes are announced, or '' for none
  load bigint NOT NULL DEFAULT 0,      -- the total weight of the admitted claims
  admitted bigint NOT NULL DEFAULT 0,  -- the number of admitted claims
  waiting bigint NOT NULL DEFAULT 0,   -- the number of waiting claims
  last bigint NOT NULL DEFAULT 0,      -- the last token that was given out
  first bigint NOT NULL DEFAULT 0,     -- no claim has a lower token; lets scans skip the dead rows of former claims
  frontier bigint NOT NULL DEFAULT 0,  -- the highest token that is admitted
  wanted bigint NOT NULL DEFAULT 0,    -- another client has asked for the lock held by claims up to this token
  told bigint NOT NULL DEFAULT 0,      -- claims up to this token were notified that the lock is wanted
  next_end bigint NOT NULL DEFAULT 0,  -- no lease of this turnstile ends before this time
  tail_end bigint NOT NULL DEFAULT 0,  -- when the newest claim's lease ends, not counting renewals
  tied boolean NOT NULL DEFAULT false, -- whether some claims may end with their client's connection
  buried bigint NOT NULL DEFAULT 0,    -- the time at which the last tombstone expires
  touched bigint NOT NULL DEFAULT 0,   -- the time of the last use
  -- The remaining columns store the inline claim. Its weight is `load`, its token is `frontier`, and its lease ends at
  -- `next_end`.
  alone bytea,                         -- the id of the inline claim, or NULL if the claims are in the table `claim`
  ttl bigint,
  since bigint,
  inbox text,
  owner bytea,
  payload bytea
) WITH (fillfactor = 20, autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 500);
CREATE INDEX turnstile_id ON @schema@.turnstile (id) WITH (fillfactor = 50);

CREATE TABLE @schema@.claim (
  turnstile bigint NOT NULL,
  token bigint NOT NULL,
  id bytea NOT NULL,
  weight bigint NOT NULL,
  ttl bigint NOT NULL,
  since bigint NOT NULL,
  ends bigint NOT NULL,
  inbox text NOT NULL,                 -- names the client's NOTIFY channel; turns.sql explains a leading '+'
  tied boolean NOT NULL,               -- whether the claim ends when its client's connection closes
  owner bytea NOT NULL,
  payload bytea NOT NULL,
  capacity bigint,                     -- the capacity that the client stated when it made this claim
  PRIMARY KEY (turnstile, token),
  UNIQUE (turnstile, id)
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 500);

-- A tombstone records that a claim was released, so that a delayed request to enter is refused. `was_there` is
-- the result of that release, and is returned again if the release is retried.
CREATE TABLE @schema@.tombstone (
  turnstile bigint NOT NULL,
  id bytea NOT NULL,
  until bigint NOT NULL,
  was_there boolean NOT NULL,
  PRIMARY KEY (turnstile, id)
);

-- The clients whose claims end when their LISTEN connection closes. `pid` and `started` identify that connection.
-- The table is unlogged, so it is empty after a crash and on a promoted standby: see `has_closed`.
CREATE UNLOGGED TABLE @schema@.client (
  inbox text PRIMARY KEY,
  pid integer NOT NULL,
  started timestamptz NOT NULL,
  ttl bigint NOT NULL DEFAULT 60000000,  -- none of the client's claims has a longer TTL
  missed bigint                          -- when `tie` first found that the connection is gone
);

CREATE FUNCTION @schema@.now_us() RETURNS bigint LANGUAGE sql VOLATILE AS $$
  SELECT (date_part('epoch', pg_catalog.clock_timestamp()) * 1000000)::bigint
$$;

CREATE FUNCTION @schema@.refuse_isolation() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  RAISE EXCEPTION 'holdfast works under READ COMMITTED, not under %', current_setting('transaction_isolation')
    USING ERRCODE = 'HF001';
END $$;

-- Move the inline claim from the turnstile's row to the table `claim`. Return the updated turnstile.
CREATE FUNCTION @schema@.unfold(s @schema@.turnstile) RETURNS @schema@.turnstile LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO @schema@.claim VALUES
    (s.id, s.frontier, s.alone, s.load, s.ttl, s.since, s.next_end, s.inbox, s.tied, s.owner, s.payload);
  s.alone := NULL;
  s.first := s.frontier;
  s.tail_end := s.next_end;
  UPDATE @schema@.turnstile SET alone = NULL, first = s.first, tail_end = s.tail_end WHERE address = s.address;
  RETURN s;
END $$;

-- Write the changed turnstile `s` back to its row.
CREATE FUNCTION @schema@.save(s @schema@.turnstile) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  UPDATE @schema@.turnstile SET
    capacity = s.capacity, channel = s.channel, load = s.load, admitted = s.admitted, waiting = s.waiting,
    last = s.last, first = s.first, frontier = s.frontier, wanted = s.wanted, told = s.told, next_end = s.next_end,
    tail_end = s.tail_end, tied = s.tied, buried = s.buried, touched = s.touched
  WHERE address = s.address;
END $$;

-- Renew the leases of several claims, and return the status of each in the format of `standing`. Callers must pass the
-- addresses in ascending order, so that concurrent calls cannot deadlock.
--
-- The fast path may extend a lease that has ended while it waited for the row lock. Nobody has been admitted in its
-- place then, or the claim would no longer be inline.
CREATE FUNCTION @schema@.renew(p_addresses bytea[], p_ids bytea[], p_ttls bigint[], p_inboxes text[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  s @schema@.turnstile;
  now bigint;
  p_token bigint;
  replies text[] := '{}';
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  FOR i IN 1..cardinality(p_ids) LOOP
    now := date_part('epoch', clock_timestamp()) * 1000000;
    UPDATE @schema@.turnstile SET next_end = now + p_ttls[i], ttl = p_ttls[i], inbox = p_inboxes[i], touched = now
      WHERE address = p_addresses[i] AND alone = p_ids[i] AND next_end > now AND touched <= now AND NOT tied
      RETURNING * INTO s;
    IF FOUND THEN
      replies := replies || @schema@.standing(s, s.frontier, now);
      CONTINUE;
    END IF;
    p_token := NULL;
    SELECT * INTO s FROM @schema@.turnstile WHERE address = p_addresses[i] FOR UPDATE;
    IF FOUND AND s.admitted + s.waiting > 0 THEN
      IF s.alone IS NOT NULL THEN s := @schema@.unfold(s); END IF;
      now := date_part('epoch', clock_timestamp()) * 1000000;
      IF now < s.touched OR s.tied OR s.next_end <= now THEN s := @schema@.sweep(s, now); END IF;
      UPDATE @schema@.claim SET ends = now + p_ttls[i], ttl = p_ttls[i], inbox = p_inboxes[i]
        WHERE turnstile = s.id AND id = p_ids[i] RETURNING token INTO p_token;
      IF FOUND THEN
        UPDATE @schema@.turnstile SET touched = now, next_end = least(s.next_end, now + p_ttls[i])
          WHERE address = p_addresses[i];
      END IF;
    END IF;
    replies := replies || CASE WHEN p_token IS NULL THEN '4 0 0 -1' ELSE @schema@.standing(s, p_token, now) END;
  END LOOP;
  RETURN array_to_string(replies, ' ');
END $$;

-- Return all claims of one turnstile, in the order of their tokens.
CREATE FUNCTION @schema@.look(p_address bytea) RETURNS TABLE (
  capacity bigint, id bytea, token bigint, weight bigint, admitted boolean, owner bytea, payload bytea, age bigint,
  remaining bigint
) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
  s @schema@.turnstile;
  now bigint;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  SELECT * INTO s FROM @schema@.turnstile WHERE address = p_address FOR UPDATE;
  IF NOT FOUND THEN RETURN; END IF;
  IF s.alone IS NOT NULL THEN s := @schema@.unfold(s); END IF;
  now := date_part('epoch', clock_timestamp()) * 1000000;
  IF now < s.touched OR s.tied OR (s.next_end <= now AND s.admitted + s.waiting > 0) THEN
    s := @schema@.sweep(s, now);
  END IF;
  RETURN QUERY SELECT s.capacity, c.id, c.token, c.weight, c.token <= s.frontier, c.owner, c.payload, now - c.since,
    c.ends - now FROM @schema@.claim c WHERE c.turnstile = s.id ORDER BY c.token;
END $$;

-- Return the turnstiles between two addresses that have a live claim. Only clients of older releases call this.
CREATE FUNCTION @schema@.list(p_from bytea, p_to bytea) RETURNS TABLE (address bytea, capacity bigint, announces boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT t.address, t.capacity, t.channel <> '' FROM @schema@.turnstile t
  WHERE t.address >= p_from AND t.address < p_to AND (
    (t.alone IS NOT NULL AND t.next_end > @schema@.now_us())
    OR EXISTS (SELECT FROM @schema@.claim c WHERE c.turnstile = t.id AND c.ends > @schema@.now_us())
  ) ORDER BY t.address
$$;
