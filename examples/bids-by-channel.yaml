# Bids of an auction house, counted by channel in windows of five seconds. The same manifest can be applied to a cluster.
#   tiderace run examples/bids-by-channel.yaml -D events=engine/tests/data/golden/events.jsonl.gz
apiVersion: tiderace.dev/v1alpha1
kind: StreamingJob
metadata:
  name: bids-by-channel
spec:
  sql:
    inline: |
      -- One JSON object per line. Bids have t = 2; the same file also has persons and auctions.
      CREATE TABLE events (
        t         INT,
        auction   BIGINT,
        bidder    BIGINT,
        price     BIGINT,
        channel   STRING,
        dateTime  BIGINT,
        ts        AS TO_TIMESTAMP_LTZ(dateTime, 3),
        WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
      ) WITH (
        connector = 'filesystem',
        path      = '${events}',
        format    = 'json'
      );

      CREATE VIEW bids AS
        SELECT auction, bidder, price, ts,
               CASE WHEN channel IN ('Apple', 'Google', 'Facebook', 'Baidu') THEN channel ELSE 'other' END AS channel
        FROM events
        WHERE t = 2;

      -- A window's final row is emitted once the watermark has passed its end.
      SELECT window_start, channel, count(*) AS bids, count(DISTINCT bidder) AS bidders, max(price) AS highest,
             round(avg(CAST(price AS DECIMAL(18, 2))), 2) AS mean
      FROM TUMBLE(bids, ts, INTERVAL '5' SECOND)
      GROUP BY window_start, channel;
