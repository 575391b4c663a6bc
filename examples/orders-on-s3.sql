-- Writes orders to S3 as Parquet, with one folder for each region.
--   export AWS_ACCESS_KEY_ID=… AWS_SECRET_ACCESS_KEY=… AWS_REGION=…      (and AWS_ENDPOINT_URL, unless it is Amazon S3)
--   tiderace run examples/orders-on-s3.sql -D bucket=my-bucket
--   tiderace query "SELECT region, sum(amount) FROM 's3://my-bucket/orders' GROUP BY region"
CREATE TABLE orders (id BIGINT) WITH (
  'connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '1000');

CREATE TABLE archive (id BIGINT, amount BIGINT, region STRING) PARTITIONED BY (region) WITH (
  'connector' = 'filesystem', 'path' = 's3://${bucket}/orders', 'format' = 'parquet');

INSERT INTO archive
SELECT id, id % 10, CASE WHEN id % 2 = 0 THEN 'north' ELSE 'south' END FROM orders;
