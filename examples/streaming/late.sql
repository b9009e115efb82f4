-- Counts visits by page and minute, from a log with late records.
--
--   proffer stream run late.sql --set visits=/srv/visits.json --set out=/tmp/visits
--
-- The log has lines such as {"page": "/", "at": "2026-03-01T12:00:00Z"}.

-- A window's count is emitted when the log is 5 s past its end.
CREATE SOURCE visits (page VARCHAR, at TIMESTAMP, WATERMARK FOR at AS at - INTERVAL '5' SECOND)
WITH (connector = 'files', path = '${visits}');

CREATE SINK counts WITH (connector = 'files', path = '${out}/counts', timestamps = 'iso');
CREATE SINK too_late (page VARCHAR, at TIMESTAMP) WITH (connector = 'files', path = '${out}/too-late', timestamps = 'iso');

-- For one more minute, each late visit emits an updated count, which supersedes the earlier one. Later visits go to too_late.
INSERT INTO counts
SELECT window_start AS minute, page, COUNT(*) AS visits
FROM TUMBLE(visits, at, INTERVAL '1' MINUTE, lateness => INTERVAL '1' MINUTE, late => too_late)
GROUP BY window_start, window_end, page;
