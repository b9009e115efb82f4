-- The number of bids and the highest price in every 5 seconds. The job generates the bids itself, so it needs no files.
--
--   proffer stream run examples/streaming/bids.sql
--   proffer stream logs bids

CREATE SOURCE bids (price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
WITH (connector = 'generator', kind = 'bids', rows = 2000000);

CREATE SINK highest WITH (connector = 'print');

INSERT INTO highest
SELECT window_start AS since, COUNT(*) AS bids, MAX(price) AS price
FROM TUMBLE(bids, ts, INTERVAL '5' SECOND)
GROUP BY window_start, window_end;
