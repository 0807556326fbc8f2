-- The records of `once`, of which there may be millions. A record is a mark: the only claim of a turnstile of the kind
-- "once", which is written once and then expires. turnstile.sql explains the other terms.
--
-- The table `turnstile` has wide rows in half-empty pages, and cleanups and listings read it. So a record has a row in
-- the table `mark` instead. `enter`, `renew` and `look` serve it from there, for the clients of all releases.
--
-- An address is in at most one of the two tables. Whoever adds it to either holds its advisory lock (`lock_mark`):
--   * `enter_mark` adds a mark only if the address has no turnstile.
--   * Before a turnstile is added, the trigger `unfold_mark` moves the address's mark into it. So all that is rare,
--     such as `leave` with its tombstone, needs no code here. Being a trigger, it also covers a call that began before
--     an upgrade, and so still runs a function that knows nothing of marks.
-- A mark only ever moves to `turnstile`. So a reader that looks in `mark` first cannot miss it.

CREATE TABLE IF NOT EXISTS @schema@.mark (
  token bigint NOT NULL,               -- also the time at which the mark was set
  ttl bigint NOT NULL,
  ends bigint NOT NULL,
  -- When the row is deleted. `ends` has no index, so that the renewal which follows each `enter` adds no index entries.
  due bigint NOT NULL,
  address bytea PRIMARY KEY,
  id bytea NOT NULL,
  owner bytea NOT NULL,
  payload bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX IF NOT EXISTS mark_due ON @schema@.mark (due);

-- Return whether an address is that of a key's record. Other marks are few, or are soon removed by `leave`.
CREATE OR REPLACE FUNCTION @schema@.is_record(p_address bytea) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
  SELECT substring(p_address from position(':'::bytea in p_address) for SqlKind.LENGTH)
    IN (SqlKind.ONCE_DONE, SqlKind.ONCE_BEGUN)
$$;

-- Take the advisory lock of an address until the transaction ends. A key of two numbers never equals a wakeup lock's.
CREATE OR REPLACE FUNCTION @schema@.lock_mark(p_address bytea) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM pg_advisory_xact_lock('@schema@.mark'::regclass::oid::integer, hashtext(encode(p_address, 'hex')));
END $$;

-- Set a mark, and reply like `enter`. Return NULL if the call has to be served from the table `turnstile`.
--
-- The functions on `mark` forbid sequential scans, because a session keeps a plan that it made for an empty table.
CREATE OR REPLACE FUNCTION @schema@.enter_mark(p_address bytea, p_id bytea, p_ttl bigint, p_owner bytea, p_payload bytea)
RETURNS text LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
  marked @schema@.mark;
  new_token bigint;
  now bigint;
BEGIN
  PERFORM @schema@.lock_mark(p_address);
  IF EXISTS (SELECT FROM @schema@.turnstile WHERE address = p_address) THEN RETURN NULL; END IF;
  SELECT * INTO marked FROM @schema@.mark WHERE address = p_address;
  now := @schema@.now_us();
  IF marked.ends > now + marked.ttl THEN RETURN NULL; END IF;  -- the clock was set back, which `sweep` deals with
  IF marked.ends > now THEN
    IF marked.id <> p_id THEN RETURN SqlReply.BUSY; END IF;
    UPDATE @schema@.mark SET ttl = ttl WHERE address = p_address;  -- `enter` explains why a retry writes
    RETURN pg_catalog.format(SqlReply.ADMITTED, marked.token);
  END IF;
  IF FOUND THEN
    -- The row was read without a lock, so that a duplicate writes nothing. A renewal may have come in between.
    DELETE FROM @schema@.mark WHERE address = p_address AND ends <= now;
    IF NOT FOUND THEN RETURN NULL; END IF;
  END IF;
  -- Like a turnstile, the row outlasts its claim by an hour, so that tokens rise if the clock is set back by less.
  new_token := greatest(marked.token + 1, now);
  INSERT INTO @schema@.mark (token, ttl, ends, due, address, id, owner, payload)
    VALUES (new_token, p_ttl, now + p_ttl, now + p_ttl + Micros.IDLE, p_address, p_id, p_owner, p_payload);
  IF random() < SqlCleanup.CHANCE_PER_MARK THEN PERFORM @schema@.delete_expired_marks(SqlCleanup.MARKS); END IF;
  RETURN pg_catalog.format(SqlReply.ADMITTED, new_token);
END $$;

-- Renew a mark, and reply like `renew`. Return NULL if the table `mark` has no such live claim.
CREATE OR REPLACE FUNCTION @schema@.renew_mark(p_address bytea, p_id bytea, p_ttl bigint) RETURNS text
LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
  now bigint := @schema@.now_us();
  reply text;
BEGIN
  UPDATE @schema@.mark SET
    ends = now + p_ttl, ttl = p_ttl, due = CASE WHEN now + p_ttl < due THEN due ELSE now + p_ttl + Micros.IDLE END
  WHERE address = p_address AND id = p_id AND ends > now
  RETURNING pg_catalog.format(SqlReply.ADMITTED, token) INTO reply;
  RETURN reply;
END $$;

-- Delete up to `p_count` marks whose time has come, and return how many. This reads no other marks.
CREATE OR REPLACE FUNCTION @schema@.delete_expired_marks(p_count bigint) RETURNS bigint
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
  now bigint := @schema@.now_us();
  gone bigint;
BEGIN
  DELETE FROM @schema@.mark WHERE address = ANY (ARRAY(
    SELECT address FROM @schema@.mark WHERE due < now ORDER BY due LIMIT p_count FOR UPDATE SKIP LOCKED
  ));
  GET DIAGNOSTICS gone = ROW_COUNT;
  RETURN gone;
END $$;

-- If the address of a new turnstile has a mark, make a turnstile of that mark instead. To the caller, another client
-- seems to have inserted the row first, so it reads the row.
CREATE OR REPLACE FUNCTION @schema@.unfold_mark() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
  marked record;
BEGIN
  IF NOT @schema@.is_record(NEW.address) THEN RETURN NEW; END IF;
  PERFORM @schema@.lock_mark(NEW.address);
  DELETE FROM @schema@.mark WHERE address = NEW.address RETURNING * INTO marked;
  IF NOT FOUND THEN RETURN NEW; END IF;
  INSERT INTO @schema@.turnstile (
    address, capacity, load, admitted, last, frontier, next_end, tail_end, touched,
    alone, ttl, since, inbox, owner, payload
  ) VALUES (
    marked.address, 1, 1, 1, marked.token, marked.token, marked.ends, marked.ends, marked.ends - marked.ttl,
    marked.id, marked.ttl, marked.token, '', marked.owner, marked.payload
  );
  RETURN NULL;
END $$;
