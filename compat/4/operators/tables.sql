CREATE TABLE events (id BIGINT, ts AS CAST(TO_TIMESTAMP_LTZ(id * 100 - id * 7 % 13 * 101, 3) AS TIMESTAMP(3)), WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
  WITH ('connector' = 'datagen', 'rows-per-second' = '1500', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '600');
CREATE VIEW a AS SELECT id, nullif(id * id % 37, 3) AS k, id * 7919 % 1009 AS v, 'a text that is too long for a slot ' || CAST(id % 11 AS STRING) AS s, ts FROM events WHERE id % 3 > 0;
CREATE VIEW b AS SELECT id, id % 31 AS k, id * 104729 % 1013 AS v, CAST(id AS DOUBLE) / 4 AS f, ts FROM events WHERE id % 3 = 0;
-- Rows that change.
CREATE VIEW c AS SELECT id % 100 AS id, sum(v) % 7 AS k, max(v) AS v FROM a GROUP BY id % 100;
CREATE VIEW d AS SELECT k AS id, sum(v) % 9 AS k, min(v) AS v FROM b GROUP BY k;
