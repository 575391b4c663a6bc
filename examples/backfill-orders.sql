-- The revenue of every day: first from an archive of the topic `shop-orders`, then from the topic itself.
-- A line of the archive: {"amount": 30, "placed": "2024-03-01 09:15:00", "part": 0, "off": 17}
--   tiderace run examples/backfill-orders.sql -D archive=/data/orders -D brokers=localhost:9092
CREATE TABLE orders (
  amount BIGINT,
  placed TIMESTAMP(3),
  part INT METADATA FROM 'partition',
  off BIGINT METADATA FROM 'offset',
  WATERMARK FOR placed AS placed - INTERVAL '5' SECOND
) WITH (
  'connector' = 'hybrid', 'source-identifiers' = 'old,live', 'switch.offset-columns' = 'part,off',
  'old.connector' = 'filesystem', 'old.path' = '${archive}', 'old.format' = 'json',
  'live.connector' = 'kafka', 'live.topic' = 'shop-orders', 'live.format' = 'json',
  'live.properties.bootstrap.servers' = '${brokers}');

CREATE VIEW daily AS
SELECT window_start, count(*) AS orders, sum(amount) AS revenue
FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(placed), INTERVAL '1' DAY))
GROUP BY window_start, window_end;

SELECT * FROM daily;
