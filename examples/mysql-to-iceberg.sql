-- Keeps a copy of the MySQL database `shop` in Iceberg tables, and follows new and altered tables.
--   tiderace run examples/mysql-to-iceberg.sql --checkpoint-dir state --secrets secrets -D host=localhost -D port=3306
--   tiderace query "SELECT * FROM 'warehouse/shop/orders'"
CREATE CATALOG mysql WITH (
  'type' = 'mysql', 'hostname' = '${host}', 'port' = '${port}', 'username' = 'reader', 'password' = SECRET 'password'
);
CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'warehouse');

CREATE DATABASE lake.shop AS DATABASE mysql.shop INCLUDING ALL TABLES;
