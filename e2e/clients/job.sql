-- The job that the checks in this folder query.
SET 'checkpoint.interval' = '500ms';

CREATE TABLE numbers (n BIGINT) WITH (
  'connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '3000'
);
CREATE TABLE orders (customer STRING NOT NULL, amount BIGINT) WITH ('connector' = 'webhook', 'format' = 'json');

CREATE MATERIALIZED VIEW items AS
  SELECT n AS id, max('item ' || CAST(n AS STRING)) AS name, CAST(sum(n) * 0.25 AS DECIMAL(10, 2)) AS price
  FROM numbers GROUP BY n;
CREATE INDEX items_by_name ON items (name, price);

CREATE MATERIALIZED VIEW totals AS SELECT customer, sum(amount) AS total FROM orders GROUP BY customer;

CREATE MATERIALIZED VIEW "Kinds" AS SELECT
  CAST(n AS TINYINT) AS tiny,
  CAST('18446744073709551615' AS BIGINT UNSIGNED) AS huge,
  DATE '2024-02-29' AS birthday,
  TIMESTAMP '2024-02-29 12:00:00.5' AS clock,
  CAST('2024-02-29 12:00:00Z' AS TIMESTAMP_LTZ) AS instant,
  ARRAY[n, NULL] AS list,
  ARRAY[ARRAY[n], ARRAY[n, n]] AS lists,
  MAP['a', n] AS pairs,
  named_struct('x', n) AS point,
  CAST('[' || CAST(n AS STRING) || ']' AS JSON) AS document
FROM numbers WHERE n = 1;
