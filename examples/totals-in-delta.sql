-- Keeps one row for each customer in a Delta Lake table, partitioned by region.
--   tiderace run examples/totals-in-delta.sql -D path=lake/totals      (or s3://bucket/totals)
--   tiderace query "SELECT region, sum(amount) FROM 'lake/totals' GROUP BY region"
CREATE TABLE orders (id BIGINT, customer AS id % 100, amount AS id % 10) WITH (
  'connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '1000');

CREATE TABLE totals (customer BIGINT PRIMARY KEY NOT ENFORCED, region STRING, amount BIGINT) PARTITIONED BY (region) WITH (
  'connector' = 'delta', 'table-path' = '${path}');

INSERT INTO totals
SELECT customer, CASE WHEN customer % 2 = 0 THEN 'north' ELSE 'south' END, sum(amount) FROM orders GROUP BY customer;
