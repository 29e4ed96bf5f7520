-- The rules of site-attack in a central database: freshness 60 s, quorum 2, and a table of transitions to notify from.
CREATE TABLE votes (
  object text, agent text, attack boolean NOT NULL, observed_ms bigint NOT NULL, sequence bigint NOT NULL,
  PRIMARY KEY (object, agent)
) WITH (fillfactor = 70);
CREATE TABLE objects (object text PRIMARY KEY, verdict text NOT NULL, version bigint NOT NULL, since_ms bigint NOT NULL, due_ms bigint);
CREATE INDEX ON objects (due_ms);
CREATE TABLE transitions (object text, verdict text, version bigint, at_ms bigint);

-- As in the other systems, a report leaves a timer alone that is not due.
CREATE FUNCTION decide(ids text[], now_ms bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
  WITH decided AS (
    SELECT id, due, CASE WHEN fresh < 2 OR 2 * attacks = fresh THEN 'UNDETERMINED' WHEN 2 * attacks > fresh THEN 'UNDER_ATTACK' ELSE 'CLEAR' END AS verdict
    FROM (SELECT DISTINCT unnest(ids) AS id) AS changed, LATERAL (
      SELECT count(*) AS fresh, count(*) FILTER (WHERE attack) AS attacks, min(observed_ms) + 60000 AS due
      FROM votes WHERE object = id AND observed_ms > now_ms - 60000
    ) AS counted
  ), written AS (
    INSERT INTO objects AS old SELECT id, verdict, 1, now_ms, due FROM decided
    ON CONFLICT (object) DO UPDATE SET
      verdict = excluded.verdict, due_ms = excluded.due_ms, version = old.version + (old.verdict <> excluded.verdict)::int,
      since_ms = CASE WHEN old.verdict = excluded.verdict THEN old.since_ms ELSE now_ms END
    WHERE old.verdict <> excluded.verdict OR old.due_ms IS NULL OR old.due_ms <= now_ms
    RETURNING object, verdict, version, since_ms
  )
  INSERT INTO transitions SELECT * FROM written WHERE since_ms = now_ms;
END $$;

CREATE PROCEDURE report(ids text[], agents text[], attacks boolean[], sequences bigint[], now_ms bigint) LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO votes AS old SELECT id, agent, attack, now_ms, sequence FROM unnest(ids, agents, attacks, sequences) AS one (id, agent, attack, sequence)
  ON CONFLICT (object, agent) DO UPDATE SET attack = excluded.attack, observed_ms = excluded.observed_ms, sequence = excluded.sequence
  WHERE (old.observed_ms, old.sequence) < (excluded.observed_ms, excluded.sequence);
  PERFORM decide(ids, now_ms);
END $$;

CREATE PROCEDURE expire(now_ms bigint) LANGUAGE plpgsql AS $$ BEGIN
  PERFORM decide(ARRAY(SELECT object FROM objects WHERE due_ms <= now_ms), now_ms);
END $$;
