-- Looks up each order's customer in Redis, and keeps the number of orders of each country there.
--   redis-cli HSET customer:1 name Ann country NO
--   redis-cli HSET customer:2 name Rui country PT
--   tiderace run examples/orders-with-redis.sql -D redis=redis://localhost
--   redis-cli HGETALL country:NO
CREATE TABLE orders (id BIGINT, customer AS id % 4, seen AS PROCTIME()) WITH (
  'connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '1000');

CREATE TABLE customers (id BIGINT PRIMARY KEY NOT ENFORCED, name STRING, country STRING) WITH (
  'connector' = 'redis', 'url' = '${redis}', 'data-type' = 'hash', 'key-prefix' = 'customer:');

CREATE TABLE countries (country STRING PRIMARY KEY NOT ENFORCED, orders BIGINT) WITH (
  'connector' = 'redis', 'url' = '${redis}', 'data-type' = 'hash', 'key-prefix' = 'country:');

INSERT INTO countries
SELECT coalesce(c.country, 'unknown'), count(*)
FROM orders AS o LEFT JOIN customers FOR SYSTEM_TIME AS OF o.seen AS c ON c.id = o.customer
GROUP BY coalesce(c.country, 'unknown');
