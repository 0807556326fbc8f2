-- The functions that release and expire claims, and that pass a contended lock from one client to the
-- next. turnstile.sql explains the terms.
--
-- NOTIFY wakes every session that listens on any channel of the database. When many clients compete for one lock, that
-- costs more than everything else. So waiters use PostgreSQL advisory locks instead, as wakeup locks. A waiter's
-- session takes the wakeup lock of its own claim, and holds it until the claim is released. It then blocks on the
-- wakeup lock of the claim ahead. So each release wakes only one session.
--
-- A claim's `inbox` has SqlWakeup.INBOX_PREFIX if its client waits in this way. Others are woken by NOTIFY. If a waiter
-- leaves the queue before its turn, the one behind it is switched to NOTIFY. A wakeup lock only wakes a client, which
-- then reads the tables to learn whether it holds the lock.
--
-- SqlWakeup.KEY_SHIFT describes the key of a wakeup lock. PostgreSQL writes XOR as #.
--
-- An assignment to `ignored` calls a function for its effect. PERFORM would start a query, which is slower.

-- Call this when the waiter with the token `p_token` has gone. Switch the next claim from waiting on a wakeup lock to
-- being woken by NOTIFY. It now follows another claim, so also tell it to check again as `settle` does.
CREATE OR REPLACE FUNCTION @schema@.notify_next(p_turnstile bigint, p_token bigint) RETURNS void LANGUAGE sql AS $$
  UPDATE @schema@.claim SET inbox = ltrim(inbox, SqlWakeup.INBOX_PREFIX)
    WHERE turnstile = p_turnstile AND left(inbox, 1) = SqlWakeup.INBOX_PREFIX AND token = (
      SELECT token FROM @schema@.claim WHERE turnstile = p_turnstile AND token > p_token ORDER BY token LIMIT 1
    );
  SELECT pg_notify(SqlSignal.CHANNEL_PREFIX || follower.inbox, SqlSignal.CHECK || encode(follower.id, 'hex'))
  FROM @schema@.turnstile queue, (
    SELECT * FROM @schema@.claim WHERE turnstile = p_turnstile AND token > p_token ORDER BY token LIMIT 1
  ) follower
  WHERE queue.id = p_turnstile AND queue.next_end < follower.ends - follower.ttl * SqlLimit.UNRENEWED_SHARE
    AND follower.inbox <> ''
$$;

-- Return the token of an existing claim whose client has retried `enter`. Also switch the claim to NOTIFY, because the
-- session that held its wakeup lock may have ended. Restore a lease that `shorten_absent` has shortened.
CREATE OR REPLACE FUNCTION @schema@.sent_again(p_turnstile bigint, p_id bytea) RETURNS bigint LANGUAGE sql AS $$
  UPDATE @schema@.claim SET inbox = ltrim(inbox, SqlAbsence.ALL_PREFIXES),
      ends = CASE WHEN left(inbox, 1) = SqlAbsence.PREFIX THEN @schema@.now_us() + ttl ELSE ends END
    WHERE turnstile = p_turnstile AND id = p_id RETURNING token
$$;

-- Register the calling connection for the client `p_inbox`. That client's claims end when this connection closes, if
-- they are marked as `tied`.
CREATE OR REPLACE FUNCTION @schema@.tie(p_inbox text) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'idle_session_timeout';
  SELECT @schema@.register(p_inbox, 0)
$$;

-- Return whether this run of the server has seen the client's registered connection close. A restart or a failover ends
-- the connections of live clients too, so a registration that is missing or older than the server proves nothing.
CREATE OR REPLACE FUNCTION @schema@.has_closed(p_inbox text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN EXISTS (
    SELECT FROM @schema@.client
    WHERE client.inbox = p_inbox AND client.started >= pg_postmaster_start_time() AND NOT EXISTS (
      SELECT FROM pg_stat_get_activity(client.pid) backend
      WHERE backend.backend_start IS NULL OR backend.backend_start = client.started
    )
  );
END $$;

-- Delete expired claims, and `tied` claims whose connection has closed. Admit waiters in their place. If the clock was
-- set back, first shorten the leases so that none ends more than its TTL from now.
CREATE OR REPLACE FUNCTION @schema@.sweep(s @schema@.turnstile, now bigint) RETURNS @schema@.turnstile
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
  queue @schema@.turnstile := s;
  removed record;
  has_removed boolean := false;
  -- A rate limit has thousands of holders, and one of them expires for each call. The index lacks the members of a
  -- group, which has a channel. A group has a load too, while members drain.
  uses_index boolean := least(queue.admitted, queue.load) > SqlLimit.FEW_HOLDERS AND queue.channel = ''
    AND now >= queue.touched AND NOT queue.tied;
  from_token bigint := 0;
  to_token bigint := SqlLimit.HIGHEST_ID;
BEGIN
  IF now < queue.touched THEN
    UPDATE @schema@.claim SET ends = now + ttl WHERE turnstile = queue.id AND ends > now + ttl;
    queue.touched := now;
  END IF;
  -- A transaction keeps the list of connections that it read first, which lacks the clients that have come since. The
  -- list must be read after the registrations.
  IF queue.tied THEN PERFORM pg_stat_clear_snapshot(); END IF;
  IF uses_index THEN
    SELECT min(token), max(token) INTO from_token, to_token FROM (
      SELECT token FROM @schema@.claim
      WHERE turnstile = queue.id AND weight > 0 AND ends BETWEEN queue.next_end AND now ORDER BY ends
    ) expired;
  END IF;
  FOR removed IN
    DELETE FROM @schema@.claim WHERE claim.turnstile = queue.id AND claim.token BETWEEN from_token AND to_token
      AND (claim.ends <= now OR (queue.tied AND claim.tied AND @schema@.has_closed(claim.inbox)))
    RETURNING claim.token, claim.weight
  LOOP
    has_removed := true;
    IF removed.token <= queue.frontier THEN
      queue.admitted := queue.admitted - 1;
      queue.load := queue.load - removed.weight;
    ELSE
      queue.waiting := queue.waiting - 1;
      PERFORM @schema@.notify_next(queue.id, removed.token);
    END IF;
  END LOOP;
  IF uses_index AND queue.load > 0 THEN
    SELECT ends INTO queue.next_end FROM @schema@.claim
      WHERE turnstile = queue.id AND weight > 0 AND ends > now ORDER BY ends LIMIT 1;
    SELECT token INTO queue.first FROM @schema@.claim
      WHERE turnstile = queue.id AND token >= queue.first ORDER BY token LIMIT 1;
  ELSE
    SELECT coalesce(min(ends), 0), coalesce(min(token), 0), coalesce(bool_or(tied), false)
      INTO queue.next_end, queue.first, queue.tied FROM @schema@.claim WHERE turnstile = queue.id;
  END IF;
  queue.tail_end := queue.next_end;
  IF has_removed THEN queue := @schema@.settle(queue); END IF;
  PERFORM @schema@.save(queue);
  RETURN queue;
END $$;

-- Remove a claim, and admit waiters in its place. Return whether the claim existed.
--
-- If `p_bury` is true or the claim does not exist, also add a tombstone. It refuses a delayed `enter` for the same
-- claim, and is kept for `p_stone` microseconds.
CREATE OR REPLACE FUNCTION @schema@.leave(p_address bytea, p_id bytea, p_bury boolean, p_stone bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
  queue @schema@.turnstile;
  now bigint := @schema@.now_us();
  removed record;
  existed boolean;
  ignored text;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  -- An asynchronous commit is enough here: if a crash undoes it, the claim only stays until its lease ends.
  IF NOT p_bury THEN
    ignored := set_config('synchronous_commit', 'off', true);
    -- Fast path for a live inline claim. It is the only claim (invariant 1), so there is nobody to admit. It has no
    -- tombstone, which would have refused it.
    UPDATE @schema@.turnstile SET
      alone = NULL, inbox = NULL, owner = NULL, payload = NULL, admitted = 0, load = 0, touched = greatest(touched, now)
    WHERE address = p_address AND alone = p_id AND next_end > now AND NOT tied AND channel = '';
    IF FOUND THEN RETURN true; END IF;
  END IF;

  -- The general path.
  SELECT * INTO queue FROM @schema@.turnstile WHERE address = p_address FOR UPDATE;
  IF NOT FOUND THEN queue := @schema@.found(p_address); END IF;
  IF queue.alone IS NOT NULL THEN queue := @schema@.unfold(queue); END IF;
  now := @schema@.now_us();
  IF now < queue.touched OR queue.tied OR (queue.next_end <= now AND queue.admitted + queue.waiting > 0) THEN
    queue := @schema@.sweep(queue, now);
  END IF;
  IF queue.buried > now THEN
    SELECT was_there INTO existed FROM @schema@.tombstone WHERE turnstile = queue.id AND id = p_id AND until > now;
    IF FOUND THEN RETURN existed; END IF;
  END IF;
  DELETE FROM @schema@.claim WHERE turnstile = queue.id AND id = p_id RETURNING token, weight INTO removed;
  existed := FOUND;
  queue.touched := now;
  IF p_bury OR NOT existed THEN
    queue.buried := now + p_stone;
    DELETE FROM @schema@.tombstone WHERE turnstile = queue.id AND until <= now;
    INSERT INTO @schema@.tombstone (turnstile, id, until, was_there) VALUES (queue.id, p_id, queue.buried, existed);
  END IF;
  IF existed THEN
    IF removed.token <= queue.frontier THEN
      queue.admitted := queue.admitted - 1;
      queue.load := queue.load - removed.weight;
    ELSE
      queue.waiting := queue.waiting - 1;
      queue.tail_end := queue.next_end;
      PERFORM @schema@.notify_next(queue.id, removed.token);
    END IF;
    IF queue.waiting > 0 THEN
      IF removed.token = queue.first THEN queue.first := removed.token + 1; END IF;
      queue := @schema@.settle(queue);
    ELSIF queue.channel <> '' THEN
      PERFORM pg_notify(queue.channel, '');
    END IF;
  END IF;
  UPDATE @schema@.turnstile SET
    load = queue.load, admitted = queue.admitted, waiting = queue.waiting,
    first = queue.first, frontier = queue.frontier, wanted = queue.wanted, told = queue.told,
    next_end = queue.next_end, tail_end = queue.tail_end, buried = queue.buried, touched = now
  WHERE address = p_address;
  RETURN existed;
END $$;

-- Acquire an exclusive lock or join its queue, like `enter`. If the claim has to wait, also take its wakeup lock.
--
-- The reply for a waiting claim is SqlWakeup.WAITING. With SqlWakeup.NOBODY ahead, the client will be woken by NOTIFY.
--
-- The client sends `await_turn` without waiting for this reply. So the reply is passed to that function in the session
-- setting holdfast.turn.
--
-- It does no harm if the wakeup lock is not free, or if nobody holds that of the claim ahead. The wait then ends too
-- early or at its timeout, and only the tables say who is admitted.
CREATE OR REPLACE FUNCTION @schema@.enter_in_turn(
  p_address bytea, p_id bytea, p_ttl bigint, p_inbox text, p_owner bytea, p_payload bytea
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  now bigint := @schema@.now_us();
  queue_id bigint;
  new_token bigint;
  check_at bigint;
  token_ahead bigint;
  reply text;
  ignored boolean;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  -- Fast path for joining waiters, as in `enter`. Only this path makes a claim wait on a wakeup lock.
  -- RETURNING gives only new values, but the old `tail_end` and `last` are needed. So copy them to `since` and `ttl`,
  -- which are unused while there is no inline claim.
  UPDATE @schema@.turnstile SET
    waiting = waiting + 1, last = greatest(last + 1, now), touched = greatest(touched, now), wanted = frontier,
    next_end = least(next_end, now + p_ttl), tail_end = now + p_ttl, since = tail_end, ttl = last
  WHERE address = p_address AND waiting > 0 AND capacity = 1 AND touched < now + Micros.CLOCK_LAG
    AND (buried <= now OR NOT @schema@.is_buried(id, p_id, now))
    AND channel = '' AND NOT tied AND told >= frontier AND next_end > now
  RETURNING id, last, since, ttl INTO queue_id, new_token, check_at, token_ahead;
  IF FOUND THEN
    INSERT INTO @schema@.claim (turnstile, token, id, weight, ttl, since, ends, inbox, tied, owner, payload, capacity)
      VALUES (
        queue_id, new_token, p_id, 1, p_ttl, now, now + p_ttl, SqlWakeup.INBOX_PREFIX || p_inbox, false, p_owner,
        p_payload, 1
      )
      ON CONFLICT (turnstile, id) DO NOTHING;
    IF FOUND THEN
      ignored := pg_try_advisory_lock(new_token # (queue_id << SqlWakeup.KEY_SHIFT));
      reply := pg_catalog.format(SqlWakeup.WAITING, new_token, greatest(0, check_at - now), queue_id, token_ahead);
      RETURN set_config('holdfast.turn', reply, false);
    END IF;
    -- The claim already exists, so this call is a retry. Do not count the waiter twice.
    UPDATE @schema@.turnstile SET waiting = waiting - 1 WHERE address = p_address;
  END IF;
  reply := @schema@.enter(
    p_address, p_id, p_nowait => false, p_weight => 1, p_ttl => p_ttl, p_capacity => 1, p_channel => '',
    p_inbox => p_inbox, p_tied => false, p_owner => p_owner, p_payload => p_payload
  );
  IF starts_with(reply, SqlReply.WAITING_PREFIX) THEN
    SELECT queue.id INTO queue_id FROM @schema@.turnstile queue WHERE queue.address = p_address;
    new_token := split_part(reply, ' ', SqlWakeup.TOKEN_WORD)::bigint;
    ignored := pg_try_advisory_lock(new_token # (queue_id << SqlWakeup.KEY_SHIFT));
    reply := reply || ' ' || queue_id || ' ' || SqlWakeup.NOBODY;
  END IF;
  ignored := set_config('holdfast.turn', '', false) IS NULL;
  RETURN reply;
END $$;

-- Wait until the wakeup lock of the claim ahead is released, for at most `p_wait` milliseconds. Call this after
-- `enter_in_turn`, in the same session. Return the SqlSignal of the admission, or '' if this client does not hold the
-- lock or had no wakeup lock to wait for.
--
-- The admission may come from an asynchronous commit, which a crash can undo. The claim itself is durable (see
-- FLUSH_CLAIM in schema.py), so it is then next in the queue again, behind a claim that its holder has released.
CREATE OR REPLACE FUNCTION @schema@.await_turn(p_address bytea, p_wait text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  turn text := current_setting('holdfast.turn', true);
  waiters bigint;
  ignored boolean;
BEGIN
  IF turn = '' THEN RETURN ''; END IF;
  ignored := set_config('lock_timeout', p_wait, true) IS NULL;
  BEGIN
    ignored := pg_advisory_xact_lock_shared(
      split_part(turn, ' ', SqlWakeup.AHEAD_WORD)::bigint
        # (split_part(turn, ' ', SqlWakeup.QUEUE_WORD)::bigint << SqlWakeup.KEY_SHIFT)
    ) IS NULL;
  EXCEPTION WHEN lock_not_available OR query_canceled OR deadlock_detected THEN
    -- Ignore the error. However the wait ended, the query below finds out who holds the lock.
  END;
  -- The client would rely on its whole lease. So the claim must not have been shortened, or have expired after that.
  SELECT queue.waiting INTO waiters FROM @schema@.turnstile queue
    WHERE queue.address = p_address AND queue.frontier = split_part(turn, ' ', SqlWakeup.TOKEN_WORD)::bigint
      AND (SELECT left(inbox, 1) FROM @schema@.claim WHERE turnstile = queue.id AND token = queue.frontier)
        <> SqlAbsence.PREFIX;
  RETURN CASE
    WHEN waiters > 0 THEN SqlSignal.ADMITTED_AND_WANTED
    WHEN waiters = 0 THEN SqlSignal.ADMITTED
    ELSE ''
  END;
END $$;

-- Remove a claim, like `leave`, and release its wakeup lock. Call this in the session that holds that wakeup lock.
-- Releasing it wakes the next waiter, so the fast path here sends no NOTIFY.
--
-- No claim can come to lie between this one and the next. Tokens are given out under the row lock, so each claim is
-- committed before a higher token exists.
CREATE OR REPLACE FUNCTION @schema@.pass_on(
  p_address bytea, p_id bytea, p_bury boolean, p_stone bigint, p_queue bigint, p_token bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  now bigint := @schema@.now_us();
  turn_lock bigint := p_token # (p_queue << SqlWakeup.KEY_SHIFT);
  next_token bigint;
  next_inbox text;
  ignored boolean;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  -- Convert the session-level wakeup lock to a transaction-level one. It is then released only after the commit, so the
  -- next waiter sees the change when it wakes.
  ignored := pg_advisory_xact_lock(turn_lock) IS NULL;
  ignored := pg_advisory_unlock(turn_lock);
  IF NOT p_bury THEN
    -- Fast path from the holder to a waiter on a wakeup lock. The capacity and all weights are 1, so `settle` would
    -- admit just the next claim, and `load` and `admitted` stay. `await_turn` tells that claim whether others wait.
    -- The capacity and the channel need no check. They change only while the queue is empty, so they are still as
    -- `enter_in_turn` found them.
    SELECT token, inbox INTO next_token, next_inbox FROM @schema@.claim
      WHERE turnstile = p_queue AND token > p_token ORDER BY token LIMIT 1;
    IF @schema@.is_absent(next_inbox, next_token) THEN RETURN @schema@.leave(p_address, p_id, p_bury, p_stone); END IF;
    UPDATE @schema@.turnstile SET
      waiting = waiting - 1, first = next_token, frontier = next_token, touched = greatest(touched, now),
      wanted = CASE WHEN waiting > 1 THEN next_token ELSE wanted END,
      told = CASE WHEN waiting > 1 THEN next_token ELSE told END
    WHERE address = p_address AND frontier = p_token AND waiting > 0 AND NOT tied AND next_end > now AND next_token > 0;
    IF FOUND THEN
      -- The next claim was read before the turnstile's row was locked, so it may have left since then.
      DELETE FROM @schema@.claim WHERE turnstile = p_queue AND token = p_token AND id = p_id AND EXISTS (
        SELECT FROM @schema@.claim follower
        WHERE follower.turnstile = p_queue AND follower.token = next_token
          AND left(follower.inbox, 1) = SqlWakeup.INBOX_PREFIX
      );
      IF FOUND THEN
        IF now - next_token > Micros.SHORT_WAIT THEN PERFORM @schema@.note_admission(p_queue, next_token, now); END IF;
        ignored := set_config('synchronous_commit', 'off', true) IS NULL;  -- `leave` explains why this is safe
        RETURN true;
      END IF;
      -- The next claim has left or needs a NOTIFY. Undo the hand-over, which nobody has seen.
      UPDATE @schema@.turnstile SET waiting = waiting + 1, first = p_token, frontier = p_token
        WHERE address = p_address;
    END IF;
  END IF;
  RETURN @schema@.leave(p_address, p_id, p_bury, p_stone);
END $$;

-- Nobody calls these functions. Their names tell clients that the schema has the functions of a revision.
-- Without those of earlier revisions, their clients would put their own functions back.
CREATE OR REPLACE FUNCTION @schema@.revision_4() RETURNS void LANGUAGE sql AS '';
CREATE OR REPLACE FUNCTION @schema@.revision_5() RETURNS void LANGUAGE sql AS '';
CREATE OR REPLACE FUNCTION @schema@.revision_6() RETURNS void LANGUAGE sql AS '';
CREATE OR REPLACE FUNCTION @schema@.revision_7() RETURNS void LANGUAGE sql AS '';
CREATE OR REPLACE FUNCTION @schema@.revision_8() RETURNS void LANGUAGE sql AS '';
