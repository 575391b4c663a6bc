-- Orders arrive over HTTP, and any PostgreSQL client reads the totals.
--   tiderace run examples/shop.sql --listen --checkpoint-dir /tmp/shop
-- It prints the commands for curl and psql, and the address of the console. An order is {"customer": "ann", "amount": 12.50}.
CREATE TABLE orders (
  customer STRING NOT NULL,
  amount DECIMAL(10, 2) NOT NULL
) WITH ('connector' = 'webhook', 'format' = 'json');

CREATE MATERIALIZED VIEW totals AS
  SELECT customer, count(*) AS orders, sum(amount) AS total
  FROM orders
  GROUP BY customer;
