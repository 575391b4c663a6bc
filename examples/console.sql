-- A job to watch in the web console: tiderace run examples/console.sql --listen
-- Raise the rate of `orders` to see which node becomes the bottleneck.
CREATE TABLE orders (
  product INT, customer INT, amount INT, ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH (
  'connector' = 'datagen', 'rows-per-second' = '100000',
  'fields.product.min' = '1', 'fields.product.max' = '1000',
  'fields.customer.min' = '1', 'fields.customer.max' = '5000',
  'fields.amount.min' = '1', 'fields.amount.max' = '200'
);

CREATE TABLE products (id INT, category INT) WITH (
  'connector' = 'datagen',
  'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '1000',
  'fields.category.min' = '1', 'fields.category.max' = '8'
);

CREATE MATERIALIZED VIEW revenue AS
SELECT id, category, total
FROM (SELECT product, SUM(CAST(amount AS BIGINT)) AS total FROM orders GROUP BY product) JOIN products ON product = id;

CREATE MATERIALIZED VIEW buyers AS
SELECT window_start, COUNT(DISTINCT customer) AS customers
FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '10' SECOND))
GROUP BY window_start, window_end;
