-- The tables and functions for cells. A cell is a value plus key-value entries, which only the holder of a lock
-- may write. Clients call one function for each operation. Functions that write lock the cell's row first.
--
-- A holder must open a cell before writing it, which locks out all earlier writers. Four columns identify the current
-- writer, and together are called the fence:
--
--   turnstile  the lock that protects the cell
--   token      the writer's fencing token
--   claim      the id of the writer's claim
--   opening    a number that goes up each time the same holder opens the cell
--
-- `open` and `put` return the cell's state, and whether the call was accepted. `is_foreign` is true if `open` was
-- refused because a different lock protects the cell.

CREATE TABLE @schema@.cell (
  id bigint GENERATED ALWAYS AS IDENTITY,
  name bytea PRIMARY KEY,
  turnstile bytea NOT NULL,
  token bigint NOT NULL,
  claim bytea NOT NULL,
  opening bigint NOT NULL,
  version bigint NOT NULL DEFAULT 1,
  value bytea,
  op bytea,                            -- the operation id of the last accepted put
  applied text NOT NULL DEFAULT ''     -- one digit per entry change in that put: 1 if it took effect, otherwise 0
) WITH (fillfactor = 50);

CREATE TABLE @schema@.entry (
  cell bigint NOT NULL,
  key bytea NOT NULL,
  value bytea NOT NULL,
  PRIMARY KEY (cell, key)
);

-- Make the caller the cell's only writer, and create the cell if it is missing. To take over, the caller needs a higher
-- fencing token, or the same lease and a higher `p_opening`. A retry by the current writer is accepted too.
CREATE FUNCTION @schema@.open(p_name bytea, p_turnstile bytea, p_token bigint, p_claim bytea, p_opening bigint)
RETURNS TABLE (
  accepted boolean, version bigint, token bigint, value bytea, applied text, is_foreign boolean, turnstile bytea
) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
  c @schema@.cell;
  ours boolean;
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  FOR try IN 1..10 LOOP
    SELECT * INTO c FROM @schema@.cell WHERE name = p_name FOR UPDATE;
    EXIT WHEN FOUND;
    INSERT INTO @schema@.cell (name, turnstile, token, claim, opening)
      VALUES (p_name, p_turnstile, p_token, p_claim, p_opening) ON CONFLICT DO NOTHING RETURNING * INTO c;
    EXIT WHEN FOUND;
  END LOOP;
  IF c.id IS NULL THEN RAISE serialization_failure; END IF;
  IF c.turnstile <> p_turnstile THEN
    RETURN QUERY SELECT false, c.version, c.token, NULL::bytea, '', true, c.turnstile;
    RETURN;
  END IF;
  ours := c.token = p_token AND c.claim = p_claim;
  IF p_token > c.token OR (ours AND p_opening > c.opening) THEN
    UPDATE @schema@.cell SET
      token = p_token, claim = p_claim, opening = p_opening, version = c.version + 1, op = NULL, applied = ''
    WHERE name = p_name RETURNING * INTO c;
    ours := true;
  END IF;
  ours := ours AND c.opening = p_opening;
  RETURN QUERY SELECT ours, c.version, c.token, CASE WHEN ours THEN c.value END, '', false, c.turnstile;
END $$;

-- Write the value and the entries, if the caller is the cell's current writer and `p_version` is its current version.
-- The three arrays have one element per entry to change. In `p_verbs`, 'd' deletes the entry, 'c' creates it only if it
-- is missing, and 's' sets it.
--
-- A retry changes nothing, but its row lock is written to the log. So its commit too waits for a synchronous standby,
-- which then also has the first attempt.
CREATE FUNCTION @schema@.put(
  p_name bytea, p_turnstile bytea, p_token bigint, p_claim bytea, p_opening bigint, p_version bigint, p_op bytea,
  p_value bytea, p_verbs text[], p_keys bytea[], p_contents bytea[]
) RETURNS TABLE (
  accepted boolean, version bigint, token bigint, value bytea, applied text, is_foreign boolean, turnstile bytea
) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
  c @schema@.cell;
  ours boolean;
  done text[] := '{}';
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN PERFORM @schema@.refuse_isolation(); END IF;
  SELECT * INTO c FROM @schema@.cell WHERE name = p_name FOR UPDATE;
  IF NOT FOUND THEN
    RETURN QUERY SELECT false, 0::bigint, 0::bigint, NULL::bytea, '', false, ''::bytea;
    RETURN;
  END IF;
  ours := c.turnstile = p_turnstile AND c.token = p_token AND c.claim = p_claim AND c.opening = p_opening;
  IF ours AND c.op = p_op THEN
    RETURN QUERY SELECT true, c.version, c.token, NULL::bytea, c.applied, false, c.turnstile;
    RETURN;
  END IF;
  IF NOT ours OR c.version <> p_version THEN
    RETURN QUERY SELECT false, c.version, c.token, NULL::bytea, '', false, c.turnstile;
    RETURN;
  END IF;
  FOR i IN 1..cardinality(p_verbs) LOOP
    IF p_verbs[i] = 'd' THEN
      DELETE FROM @schema@.entry WHERE cell = c.id AND key = p_keys[i];
    ELSIF p_verbs[i] = 'c' THEN
      INSERT INTO @schema@.entry VALUES (c.id, p_keys[i], p_contents[i]) ON CONFLICT DO NOTHING;
    ELSE
      INSERT INTO @schema@.entry VALUES (c.id, p_keys[i], p_contents[i])
        ON CONFLICT (cell, key) DO UPDATE SET value = excluded.value;
    END IF;
    done := done || CASE WHEN FOUND THEN '1' ELSE '0' END;
  END LOOP;
  UPDATE @schema@.cell SET
    version = c.version + 1, value = coalesce(p_value, c.value), op = p_op, applied = array_to_string(done, '')
  WHERE name = p_name RETURNING * INTO c;
  RETURN QUERY SELECT true, c.version, c.token, NULL::bytea, c.applied, false, c.turnstile;
END $$;

-- Return one row for the cell itself, then one for each entry. The function is STABLE, so that all its queries see the
-- same snapshot.
CREATE FUNCTION @schema@.read(p_name bytea, p_all boolean, p_keys bytea[]) RETURNS TABLE (
  version bigint, token bigint, claim bytea, key bytea, value bytea
) LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
  c @schema@.cell;
BEGIN
  SELECT * INTO c FROM @schema@.cell WHERE name = p_name;
  IF NOT FOUND THEN RETURN; END IF;
  RETURN QUERY SELECT c.version, c.token, c.claim, NULL::bytea, c.value;
  RETURN QUERY SELECT NULL::bigint, NULL::bigint, NULL::bytea, e.key, e.value FROM @schema@.entry e
    WHERE e.cell = c.id AND (p_all OR e.key = ANY (p_keys));
END $$;

-- Delete a cell with its entries and its fence. Return whether it existed.
CREATE FUNCTION @schema@.drop(p_name bytea) RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  p_cell bigint;
BEGIN
  DELETE FROM @schema@.cell WHERE name = p_name RETURNING id INTO p_cell;
  IF NOT FOUND THEN RETURN false; END IF;
  DELETE FROM @schema@.entry WHERE cell = p_cell;
  RETURN true;
END $$;
