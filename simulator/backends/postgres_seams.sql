-- One real session executes the statements of all simulated sessions, and must never block. So these functions come
-- before pg_catalog in its search path, and stand for the built-in ones that block or tell sessions apart.
--
-- postgres_sessions.py keeps the advisory locks. It learns of changes by notices, which no rollback undoes, just as no
-- rollback undoes a session's advisory lock.

CREATE SCHEMA sim;

CREATE FUNCTION sim.is_locked(key bigint) RETURNS boolean LANGUAGE sql AS $$
  SELECT key = ANY (current_setting('sim.locked')::bigint[])
$$;

CREATE FUNCTION sim.pg_try_advisory_lock(key bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF sim.is_locked(key) THEN RETURN false; END IF;
  RAISE NOTICE 'lock %', key;
  RETURN true;
END $$;

-- The lock of `attend` only saves time. Without it, the list of connections decides.
CREATE FUNCTION sim.pg_try_advisory_lock(integer, integer) RETURNS boolean LANGUAGE sql AS 'SELECT false';

CREATE FUNCTION sim.pg_advisory_unlock(key bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RAISE NOTICE 'unlock %', key;
  RETURN true;
END $$;

-- Instead of blocking, end the transaction. It is executed again when the lock is free or its timeout has passed.
CREATE FUNCTION sim.pg_advisory_xact_lock(key bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('sim.timed_out')::boolean THEN RAISE lock_not_available; END IF;
  IF sim.is_locked(key) THEN
    RAISE EXCEPTION '% %', key, (extract(epoch FROM current_setting('lock_timeout')::interval) * 1000)::bigint
      USING ERRCODE = 'SIM01';
  END IF;
END $$;

CREATE FUNCTION sim.pg_advisory_xact_lock_shared(key bigint) RETURNS void LANGUAGE sql AS $$
  SELECT sim.pg_advisory_xact_lock(key)
$$;

CREATE FUNCTION sim.pg_backend_pid() RETURNS integer LANGUAGE sql AS $$
  SELECT current_setting('sim.pid')::integer
$$;

CREATE FUNCTION sim.pg_stat_get_activity(integer) RETURNS TABLE (pid integer, backend_start timestamptz)
LANGUAGE sql AS $$
  SELECT one, to_timestamp(one) FROM unnest(current_setting('sim.pids')::integer[]) one WHERE one = coalesce($1, one)
$$;

-- The simulated server keeps its registrations of connections, so none may count as older than the server.
CREATE FUNCTION sim.pg_postmaster_start_time() RETURNS timestamptz LANGUAGE sql AS $$
  SELECT to_timestamp(0)
$$;

-- Return the rows of the turnstiles, for `restore`. Cells are left out: the simulator's failovers spare them.
CREATE FUNCTION sim.dump() RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
  RETURN ARRAY[
    (SELECT array_agg(t)::text FROM holdfast.turnstile t), (SELECT array_agg(t)::text FROM holdfast.claim t),
    (SELECT array_agg(t)::text FROM holdfast.tombstone t), (SELECT array_agg(t)::text FROM holdfast.client t),
    (SELECT array_agg(t)::text FROM holdfast.mark t)
  ];
END $$;

CREATE FUNCTION sim.restore(dump text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  DELETE FROM holdfast.turnstile;
  DELETE FROM holdfast.claim;
  DELETE FROM holdfast.tombstone;
  DELETE FROM holdfast.client;
  DELETE FROM holdfast.mark;
  INSERT INTO holdfast.turnstile OVERRIDING SYSTEM VALUE SELECT * FROM unnest(dump[1]::holdfast.turnstile[]);
  INSERT INTO holdfast.claim SELECT * FROM unnest(dump[2]::holdfast.claim[]);
  INSERT INTO holdfast.tombstone SELECT * FROM unnest(dump[3]::holdfast.tombstone[]);
  -- `attend` relies on its rows being lost whenever commits are.
  INSERT INTO holdfast.client SELECT * FROM unnest(dump[4]::holdfast.client[]) WHERE left(inbox, 1) <> '-';
  INSERT INTO holdfast.mark SELECT * FROM unnest(dump[5]::holdfast.mark[]);
END $$;

CREATE FUNCTION sim.dump_cells() RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
  RETURN ARRAY[(SELECT array_agg(t)::text FROM holdfast.cell t), (SELECT array_agg(t)::text FROM holdfast.entry t)];
END $$;

CREATE FUNCTION sim.restore_cells(dump text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  DELETE FROM holdfast.cell;
  DELETE FROM holdfast.entry;
  INSERT INTO holdfast.cell OVERRIDING SYSTEM VALUE SELECT * FROM unnest(dump[1]::holdfast.cell[]);
  INSERT INTO holdfast.entry SELECT * FROM unnest(dump[2]::holdfast.entry[]);
END $$;

CREATE FUNCTION sim.reset() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM sim.restore('{}');
  PERFORM sim.restore_cells('{}');
  DELETE FROM holdfast.cleanup;
  PERFORM setval(pg_get_serial_sequence('holdfast.turnstile', 'id'), 1, false);
END $$;

CREATE FUNCTION sim.deadlock() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  RAISE deadlock_detected;
END $$;

CREATE FUNCTION sim.ran(statement text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  RAISE NOTICE 'ran %', statement;
END $$;
