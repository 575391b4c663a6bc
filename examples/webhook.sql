-- Counts clicks that arrive over HTTP.
--   tiderace run examples/webhook.sql --listen --checkpoint-dir checkpoints
-- docs/guide/webhook.md shows how to send them.
CREATE TABLE clicks (
  page STRING NOT NULL,
  arrived TIMESTAMP_LTZ(3) METADATA FROM 'timestamp'
) WITH ('connector' = 'webhook', 'format' = 'json');

CREATE MATERIALIZED VIEW pages AS
SELECT page, count(*) AS clicks, max(arrived) AS last_click FROM clicks GROUP BY page;
