-- The functions that renew claims and show them. turnstile.sql explains the terms.

-- Renew the leases of several claims, and return the status of each (see SqlReply). Callers must pass the
-- addresses in ascending order, so that concurrent calls cannot deadlock.
CREATE OR REPLACE FUNCTION @schema@.renew(p_addresses bytea[], p_ids bytea[], p_ttls bigint[], p_inboxes text[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  queue @schema@.turnstile;
  now bigint;
  renewed_token bigint;
  reply text;
  replies text[] := '{}';
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  FOR place IN 1..cardinality(p_ids) LOOP
    now := @schema@.now_us();
    -- Fast path for a live inline claim. It is the only claim (invariant 1), so `next_end` is the end of its lease.
    -- That lease may end while this waits for the row lock. Nobody has been admitted in its place then, or the claim
    -- would no longer be inline.
    UPDATE @schema@.turnstile SET
      next_end = now + p_ttls[place], ttl = p_ttls[place], inbox = p_inboxes[place], touched = now
    WHERE address = p_addresses[place] AND alone = p_ids[place] AND next_end > now AND touched <= now AND NOT tied
    RETURNING * INTO queue;
    IF FOUND THEN
      replies := replies || @schema@.standing(queue, queue.frontier, now);
      CONTINUE;
    END IF;
    IF @schema@.is_record(p_addresses[place]) THEN
      reply := @schema@.renew_mark(p_addresses[place], p_ids[place], p_ttls[place]);
      IF reply IS NOT NULL THEN
        replies := replies || reply;
        CONTINUE;
      END IF;
    END IF;

    -- The general path.
    renewed_token := NULL;
    SELECT * INTO queue FROM @schema@.turnstile WHERE address = p_addresses[place] FOR UPDATE;
    IF FOUND AND queue.admitted + queue.waiting > 0 THEN
      IF queue.alone IS NOT NULL THEN queue := @schema@.unfold(queue); END IF;
      now := @schema@.now_us();
      IF now < queue.touched OR queue.tied OR queue.next_end <= now THEN queue := @schema@.sweep(queue, now); END IF;
      UPDATE @schema@.claim SET ends = now + p_ttls[place], ttl = p_ttls[place], inbox = p_inboxes[place]
        WHERE turnstile = queue.id AND id = p_ids[place] RETURNING token INTO renewed_token;
      IF FOUND THEN
        UPDATE @schema@.turnstile SET touched = now, next_end = least(queue.next_end, now + p_ttls[place])
          WHERE address = p_addresses[place];
      END IF;
    END IF;
    replies := replies
      || CASE WHEN renewed_token IS NULL THEN SqlReply.GONE ELSE @schema@.standing(queue, renewed_token, now) END;
  END LOOP;
  IF SqlReply.GONE = ANY (replies) THEN
    -- A client that can call but cannot listen again would lose one turn after another. It no longer counts as absent.
    DELETE FROM @schema@.client WHERE inbox = SqlAbsence.PREFIX || p_inboxes[array_position(replies, SqlReply.GONE)]
      AND @schema@.has_closed(inbox);
  END IF;
  RETURN array_to_string(replies, ' ');
END $$;

-- Return all claims of one turnstile, in the order of their tokens.
--
-- This locks and writes nothing, unless `sweep` has something to do. An expired claim is not just left out, because the
-- fast path of `renew` could still bring it back, and a waiter may have to be admitted in its place.
CREATE OR REPLACE FUNCTION @schema@.look(p_address bytea) RETURNS TABLE (
  capacity bigint, id bytea, token bigint, weight bigint, admitted boolean, owner bytea, payload bytea, age bigint,
  remaining bigint
) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
#variable_conflict use_column
DECLARE
  marked @schema@.mark;
  seen record;
  queue @schema@.turnstile;
  claims @schema@.claim[];
  now bigint;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  IF @schema@.is_record(p_address) THEN
    SELECT * INTO marked FROM @schema@.mark WHERE address = p_address;
    now := @schema@.now_us();
    IF marked.ends > now + marked.ttl THEN
      queue := @schema@.found(p_address);  -- the clock was set back, which `sweep` deals with
    ELSIF FOUND THEN
      RETURN QUERY SELECT 1::bigint, marked.id, marked.token, 1::bigint, true, marked.owner, marked.payload,
        greatest(0, now - marked.token), marked.ends - now WHERE marked.ends > now;
      RETURN;
    END IF;
  END IF;
  -- One statement reads both tables, so that they agree without a lock.
  SELECT stored AS turnstile, ARRAY(SELECT claim FROM @schema@.claim WHERE claim.turnstile = stored.id) AS claims
    INTO seen FROM @schema@.turnstile stored WHERE stored.address = p_address;
  IF NOT FOUND THEN RETURN; END IF;
  queue := seen.turnstile;
  claims := seen.claims;
  IF queue.alone IS NOT NULL THEN
    claims := ARRAY[(
      queue.id, queue.frontier, queue.alone, queue.load, queue.ttl, queue.since, queue.next_end,
      queue.inbox, queue.tied, queue.owner, queue.payload, NULL
    )::@schema@.claim];
  END IF;
  now := @schema@.now_us();
  IF queue.tied THEN PERFORM pg_stat_clear_snapshot(); END IF;  -- as in `sweep`
  IF now < queue.touched OR EXISTS (
    SELECT FROM unnest(claims) claim WHERE claim.ends <= now OR (claim.tied AND @schema@.has_closed(claim.inbox))
  ) THEN
    SELECT * INTO queue FROM @schema@.turnstile WHERE address = p_address FOR UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    IF queue.alone IS NOT NULL THEN queue := @schema@.unfold(queue); END IF;
    now := @schema@.now_us();
    queue := @schema@.sweep(queue, now);
    claims := ARRAY(SELECT claim FROM @schema@.claim WHERE claim.turnstile = queue.id);
  END IF;
  RETURN QUERY SELECT
    queue.capacity, claim.id, claim.token, claim.weight, claim.token <= queue.frontier, claim.owner, claim.payload,
    now - claim.since, claim.ends - now
  FROM unnest(claims) claim ORDER BY claim.token;
END $$;
