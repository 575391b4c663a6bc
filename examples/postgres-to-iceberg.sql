-- PostgreSQL to Iceberg: keeps a lake table equal to a database table, through inserts, updates, deletes and restarts.
--   tiderace run examples/postgres-to-iceberg.sql -D host=localhost -D port=5432 -D catalog=http://localhost:8181
-- It needs the secret `db`, and a database prepared as in docs/guide/postgres.md. S3 keys come from the catalog or from AWS_*.
SET 'checkpoint.directory' = 'checkpoints';

CREATE TABLE orders (id BIGINT PRIMARY KEY NOT ENFORCED, status STRING, amount DECIMAL(12, 2)) WITH (
  'connector' = 'postgres-cdc', 'hostname' = '${host}', 'port' = '${port}', 'username' = 'tiderace', 'password' = SECRET 'db',
  'database-name' = 'shop', 'schema-name' = 'public', 'table-name' = 'orders', 'slot.name' = 'lake_orders');

CREATE TABLE lake_orders (id BIGINT PRIMARY KEY NOT ENFORCED, status STRING, amount DECIMAL(12, 2)) PARTITIONED BY (status) WITH (
  'connector' = 'iceberg', 'catalog-type' = 'rest', 'uri' = '${catalog}', 'catalog-database' = 'shop', 'catalog-table' = 'orders');

INSERT INTO lake_orders SELECT * FROM orders;
