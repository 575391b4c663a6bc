-- rows.json is the answer of Apache Flink 2.3. Times are whole seconds, so that many rows lie exactly on a bound.
CREATE TABLE a (id BIGINT, k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
  WITH ('connector' = 'filesystem', 'path' = '${folder}/a.json', 'format' = 'json');
CREATE TABLE b (id BIGINT, k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
  WITH ('connector' = 'filesystem', 'path' = '${folder}/b.json', 'format' = 'json');
CREATE VIEW versions AS SELECT k, id, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) AS n FROM b WHERE k IS NOT NULL) WHERE n = 1;

SELECT 1 AS q, a.id AS x, v.id AS y FROM a LEFT JOIN versions FOR SYSTEM_TIME AS OF a.ts AS v ON a.k = v.k
UNION ALL SELECT 2, a.id, b.id FROM a JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts - INTERVAL '2' SECOND AND a.ts + INTERVAL '3' SECOND
UNION ALL SELECT 3, a.id, b.id FROM a FULL JOIN b ON a.k = b.k AND b.ts > a.ts AND b.ts < a.ts + INTERVAL '4' SECOND
UNION ALL SELECT 4, sum(id), TIMESTAMPDIFF(SECOND, window_start, window_end)
  FROM TABLE(SESSION(TABLE a PARTITION BY k, DESCRIPTOR(ts), INTERVAL '3' SECOND)) GROUP BY k, window_start, window_end
UNION ALL SELECT 5, min(id), count(*) FROM b GROUP BY SESSION(ts, INTERVAL '2' SECOND)
UNION ALL SELECT 6, id, sum(id) OVER (PARTITION BY k ORDER BY ts RANGE BETWEEN INTERVAL '4' SECOND PRECEDING AND CURRENT ROW) FROM a;
