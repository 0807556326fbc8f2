-- The functions that keep dead waiters from stalling a lock. turnstile.sql explains the terms.
--
-- A client is absent if the connection on which it listened has closed. It may be alive all the same. So only the lease
-- of a claim that cannot know of an admission is shortened, and the claim's inbox gets SqlAbsence.PREFIX. Such a claim
-- learns nothing from a notification or from `await_turn`. `renew` and `sent_again` first give it a whole lease again.

-- Register the calling connection, and remove the registrations whose connections and claims have both ended.
CREATE OR REPLACE FUNCTION @schema@.register(p_inbox text, p_first_token bigint) RETURNS void LANGUAGE sql AS $$
  INSERT INTO @schema@.client (inbox, pid, started, first_token)
    SELECT p_inbox, pid, backend_start, p_first_token FROM pg_stat_get_activity(pg_backend_pid())
    ON CONFLICT (inbox) DO UPDATE SET pid = excluded.pid, started = excluded.started, missed = NULL;
  SELECT pg_stat_clear_snapshot();  -- as in `sweep`
  -- Without SKIP LOCKED, clients that connect together could deadlock.
  DELETE FROM @schema@.client WHERE inbox = ANY (ARRAY(
    SELECT inbox FROM @schema@.client WHERE missed + ttl < (SELECT @schema@.now_us()) FOR UPDATE SKIP LOCKED
  ));
  UPDATE @schema@.client SET missed = @schema@.now_us() WHERE inbox = ANY (ARRAY(
    SELECT inbox FROM @schema@.client
    WHERE missed IS NULL AND pid NOT IN (SELECT pid FROM pg_stat_get_activity(NULL)) FOR UPDATE SKIP LOCKED
  ))
$$;

-- Have the client `p_inbox` count as absent once the calling connection has closed.
--
-- A crash or a failover can turn a claim that was told of its admission back into a waiter. Both empty the table
-- `client`. So if a client has listened before and its registration is gone, the new one covers only later claims.
CREATE OR REPLACE FUNCTION @schema@.attend(p_inbox text, p_has_listened boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM set_config('synchronous_commit', 'off', true), pg_try_advisory_lock(SqlAbsence.LOCK_CLASS, hashtext(p_inbox));
  PERFORM @schema@.register(SqlAbsence.PREFIX || p_inbox, CASE WHEN p_has_listened THEN @schema@.now_us() ELSE 0 END);
EXCEPTION WHEN insufficient_privilege OR transaction_rollback OR lock_not_available THEN
  -- The client can listen without a registration.
END $$;

-- Return whether the client of a claim is absent. Reading the server's list of connections is too slow for each
-- hand-over. The advisory lock of `attend` spares that, except in the session that holds it.
CREATE OR REPLACE FUNCTION @schema@.is_absent(p_inbox text, p_token bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  bare text := ltrim(p_inbox, SqlAbsence.ALL_PREFIXES);
BEGIN
  IF NOT pg_try_advisory_xact_lock_shared(SqlAbsence.LOCK_CLASS, hashtext(bare)) THEN RETURN false; END IF;
  PERFORM FROM @schema@.client
    WHERE inbox = SqlAbsence.PREFIX || bare AND first_token <= p_token AND pid <> pg_backend_pid();
  RETURN FOUND AND @schema@.has_closed(SqlAbsence.PREFIX || bare);
END $$;

-- Have the waiter `p_token`, and all absent waiters behind it, expire by `p_ends`. So many dead waiters cost no more
-- than one. Tell each of them, and the waiter behind each, to check again.
CREATE OR REPLACE FUNCTION @schema@.shorten_absent(p_turnstile bigint, p_token bigint, p_ends bigint) RETURNS void
LANGUAGE sql AS $$
  UPDATE @schema@.claim SET ends = least(ends, p_ends), inbox = SqlAbsence.PREFIX || ltrim(inbox, SqlAbsence.ALL_PREFIXES)
    WHERE turnstile = p_turnstile AND token >= p_token AND (token = p_token OR @schema@.is_absent(inbox, token));
  SELECT pg_notify(SqlSignal.CHANNEL_PREFIX || ltrim(inbox, SqlAbsence.ALL_PREFIXES), SqlSignal.CHECK || encode(id, 'hex'))
  FROM (
    SELECT id, inbox, lag(inbox) OVER (ORDER BY token) AS inbox_ahead FROM @schema@.claim
    WHERE turnstile = p_turnstile AND token >= p_token
  ) waiter WHERE SqlAbsence.PREFIX IN (left(inbox, 1), left(inbox_ahead, 1))
$$;
