-- Takes web requests apart with Flink's functions: tiderace run examples/flink-functions.sql
SET 'sql.functions' = 'flink';

CREATE VIEW requests AS
SELECT id, body, sent, URL_DECODE(STR_TO_MAP(params, '&', '=')['q']) AS search
FROM (VALUES
  (1, 'q=green+tea&page=2', '{"items": [{"sku": "A1"}, {"sku": "B2"}]}', '2024-07-01 12:00:00'),
  (2, 'page=1', 'not JSON', '2024-12-01 12:00:00')
) AS t (id, params, body, sent);

SELECT id, search,
  JSON_QUERY(body, '$.items[*].sku' RETURNING ARRAY<STRING> EMPTY ARRAY ON ERROR) AS skus,
  CONVERT_TZ(sent, 'UTC', 'Europe/Berlin') AS local_time,
  CONCAT('#', search) AS tag   -- NULL without a search, as in Flink
FROM requests;
