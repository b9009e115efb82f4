-- The visits of each page. A client that gets no response sends its event again, so a visit is a distinct id.
--
--   proffer stream run totals.sql --set brokers=HOST:PORT

CREATE SOURCE events (id VARCHAR, page VARCHAR)
WITH (connector = 'kafka', brokers = '${brokers}', topic = 'events', format = 'json');

CREATE SINK totals WITH (connector = 'kafka', brokers = '${brokers}', topic = 'totals', key = 'page') AS
SELECT page, COUNT(DISTINCT id) AS visits, COUNT(*) AS records
FROM events
GROUP BY page;
