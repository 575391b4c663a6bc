-- Keeps the revenue of each country up to date while the orders in MongoDB change.
--   mongosh shop --eval 'db.orders.insertOne({customer: {country: "NO"}, total: 12.5, status: "paid"})'
--   tiderace run examples/orders-from-mongodb.sql -D mongodb=localhost:27017
--   mongosh shop --eval 'db.orders.updateMany({}, {$inc: {total: 1}})'
CREATE TABLE orders (
  _id STRING PRIMARY KEY NOT ENFORCED,
  customer ROW<name STRING, country STRING>,
  total DECIMAL(12, 2),
  status STRING
) WITH ('connector' = 'mongodb-cdc', 'hosts' = '${mongodb}', 'database' = 'shop', 'collection' = 'orders');

CREATE MATERIALIZED VIEW revenue AS
SELECT customer.country AS country, sum(total) AS total FROM orders WHERE status = 'paid' GROUP BY customer.country;

CREATE TABLE console (country STRING, total DECIMAL(38, 2)) WITH ('connector' = 'print');
INSERT INTO console SELECT * FROM revenue;
