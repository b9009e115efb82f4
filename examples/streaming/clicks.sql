-- Requests, failures and latencies by route and minute, from the access logs of the web service in examples/src/web: a job that
-- runs for as long as the service does. clicks.rs computes the same.
--
--   proffer stream run clicks.sql --set logs='/srv/web/*/access.log' --set clicks=/var/tmp/clicks

CREATE SOURCE requests (
  ts_ms TIMESTAMP, route VARCHAR, status INT, latency_us BIGINT,
  -- A window closes when all logs are one second past its end. A log that is idle for 5 s does not hold back the watermark.
  WATERMARK FOR ts_ms AS ts_ms - INTERVAL '1' SECOND
) WITH (connector = 'files', path = '${logs}', idle_ms = 5000);

CREATE SINK clicks WITH (connector = 'files', path = '${clicks}');

INSERT INTO clicks
SELECT
  window_start AS minute,
  route,
  COUNT(*) AS requests,
  COUNT(*) FILTER (WHERE status >= 500) AS failed,
  APPROX_PERCENTILE(latency_us, 0.99) AS p99_us
FROM TUMBLE(requests, ts_ms, INTERVAL '1' MINUTE)
GROUP BY window_start, window_end, route;
