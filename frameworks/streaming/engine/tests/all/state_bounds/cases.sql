-- The declarations that all cases share, then the cases. A case begins with `-- bounded:` or `-- unbounded:` and its
-- name. Its last statement is a query, unless it creates its own sink.
--
-- The driver generates the rows. `id` and the time never repeat, `name` is `k` as text, `v` is small, and `missing` is
-- NULL. The rows of `t` and `versions` are deleted after two epochs.
CREATE SOURCE a (id BIGINT, k BIGINT, name VARCHAR, v BIGINT, missing BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
WITH (connector = 'files', path = '/unused');
CREATE SOURCE b (id BIGINT, k BIGINT, name VARCHAR, v BIGINT, missing BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
WITH (connector = 'files', path = '/unused');
CREATE SOURCE fixed (id BIGINT, k BIGINT, v BIGINT) WITH (connector = 'files', path = '/unused', bounded = TRUE);
CREATE TABLE fixed_table (id BIGINT PRIMARY KEY, k BIGINT) WITH (connector = 'files', path = '/unused', bounded = TRUE);
CREATE TABLE t (id BIGINT PRIMARY KEY, k BIGINT, name VARCHAR, v BIGINT)
WITH (connector = 'files', path = '/unused', format = 'debezium');
CREATE TABLE versions (k BIGINT PRIMARY KEY, id BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
WITH (connector = 'files', path = '/unused', format = 'debezium');
CREATE TABLE upserts (k BIGINT PRIMARY KEY, id BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
WITH (connector = 'files', path = '/unused');

-- bounded: groups with a TTL
SET state_ttl = '1 s';
SELECT name, COUNT(*) AS n, MAX(id) AS last, COUNT(DISTINCT id) AS ids FROM a GROUP BY name
-- bounded: collections with a TTL
SET state_ttl = '1 s';
SELECT k, CARDINALITY(ARRAY_AGG(id)) AS n, MEDIAN(id) AS median, SUM(DISTINCT id) AS total FROM a GROUP BY k
-- unbounded: groups
SELECT k, COUNT(*) AS n FROM a GROUP BY k
-- bounded: one group
SELECT COUNT(*) AS n, MAX(id) AS last FROM a
-- unbounded: the distinct values of one group, in spite of a TTL
SET state_ttl = '1 s';
SELECT COUNT(DISTINCT id) AS ids FROM a
-- bounded: groups over groups with a TTL
SET state_ttl = '1 s';
SELECT last, MIN(k) AS k FROM (SELECT k, MAX(id) AS last FROM a GROUP BY k) GROUP BY last
-- unbounded: the maximum over groups
SELECT MAX(last) AS last FROM (SELECT k, MAX(id) AS last FROM a GROUP BY k)
-- bounded: groups over a table with deletes
SELECT k, MAX(id) AS last, COUNT(DISTINCT id) AS ids FROM t GROUP BY k
-- unbounded: groups over a table and a stream, in spite of a TTL
SET state_ttl = '1 s';
SELECT k, COUNT(*) AS n FROM (SELECT k FROM t UNION ALL SELECT k FROM a) GROUP BY k
-- unbounded: groups over a table without deletes, in spite of a TTL
SET state_ttl = '1 s';
SELECT id, COUNT(*) AS n FROM upserts GROUP BY id

-- bounded: DISTINCT with a TTL
SET state_ttl = '1 s';
SELECT DISTINCT name, v FROM a
-- unbounded: DISTINCT
SELECT DISTINCT k FROM a
-- bounded: DISTINCT over a table with deletes
SELECT DISTINCT name FROM t
-- bounded: deduplication with a TTL
SET state_ttl = '1 s';
SELECT id, k FROM (SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY PROCTIME()) AS n FROM a) WHERE n = 1

-- bounded: tumbling windows
SELECT k, COUNT(DISTINCT id) AS ids, CARDINALITY(ARRAY_AGG(id)) AS n FROM a GROUP BY k, TUMBLE(ts, INTERVAL '1' SECOND)
-- bounded: hopping windows with lateness
SELECT name, window_end, COUNT(*) AS n
FROM HOP(a, ts, INTERVAL '1' SECOND, INTERVAL '2' SECOND, lateness => INTERVAL '1' SECOND)
GROUP BY name, window_start, window_end
-- bounded: processing-time windows
SELECT k, COUNT(*) AS n FROM a GROUP BY k, TUMBLE(PROCTIME(), INTERVAL '1' SECOND)
-- bounded: short sessions
SELECT name, COUNT(*) AS n, MAX(id) AS last FROM a GROUP BY name, SESSION(ts, INTERVAL '0.01' SECOND)
-- bounded: long sessions
SELECT k, COUNT(DISTINCT id) AS ids, CARDINALITY(ARRAY_AGG(id)) AS n FROM a GROUP BY k, SESSION(ts, INTERVAL '1' SECOND)

-- bounded: a join with a TTL
SET state_ttl = '1 s';
SELECT a.id, b.v FROM a JOIN b ON a.name = b.name
-- bounded: groups over a FULL JOIN with a TTL
SET state_ttl = '1 s';
SELECT a.id, COUNT(b.id) AS n FROM a FULL JOIN b ON a.k = b.k AND a.v + b.v < 6 GROUP BY a.id
-- bounded: groups over a FULL JOIN of NULL keys with a TTL
SET state_ttl = '1 s';
SELECT a.id, COUNT(b.id) AS n FROM a FULL JOIN b ON a.missing = b.missing GROUP BY a.id
-- unbounded: a join
SELECT a.id, b.v FROM a JOIN b ON a.k = b.k
-- unbounded: a LEFT JOIN
SELECT a.id, b.v FROM a LEFT JOIN b ON a.k = b.k
-- bounded: a join of tables with deletes
SELECT t.id, versions.id AS version FROM t FULL JOIN versions ON t.id = versions.id
-- bounded: a join of a table with deletes and a stream with a TTL
SET state_ttl = '1 s';
SELECT t.id, b.v FROM t LEFT JOIN b ON t.k = b.k
-- bounded: a join with a bounded side
SELECT a.k, fixed.v FROM a LEFT JOIN fixed ON a.id = fixed.id
-- bounded: a join of two bounded sides
SELECT l.k, r.v FROM fixed AS l LEFT JOIN fixed AS r ON l.id = r.id + 1
-- bounded: an interval join
SELECT a.id, b.v FROM a FULL JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts - INTERVAL '1' SECOND AND a.ts + INTERVAL '1' SECOND
-- bounded: NOT EXISTS within an interval
SELECT id FROM a
WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.v < 3 AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' SECOND)
-- bounded: a window join
SELECT l.id, r.v FROM TUMBLE(a, ts, INTERVAL '1' SECOND) AS l LEFT JOIN TUMBLE(b, ts, INTERVAL '1' SECOND) AS r
ON l.k = r.k AND l.window_start = r.window_start AND l.window_end = r.window_end
-- bounded: a lookup in a table with deletes
SELECT a.id, t.name FROM a LEFT JOIN t ON a.id - 50 = t.id
-- unbounded: a lookup in a table without deletes
SELECT a.id, upserts.id AS version FROM a JOIN upserts ON a.k = upserts.k
-- bounded: a temporal join with a table with deletes
SELECT a.id, v.id AS version FROM a LEFT JOIN versions FOR SYSTEM_TIME AS OF a.ts AS v ON a.k = v.k
-- unbounded: a temporal join with a table without deletes
SELECT a.id, v.id AS version FROM a JOIN upserts FOR SYSTEM_TIME AS OF a.ts AS v ON a.k = v.k
-- bounded: the cache of a lookup table
CREATE TABLE remote (id BIGINT PRIMARY KEY, name VARCHAR)
WITH (connector = 'http', lookup = 'true', url = '{url}/{id}', cache_ttl_ms = 3600000, cache_rows = 10, concurrency = 1);
SELECT few.id, remote.name FROM (SELECT id, k FROM a WHERE id % 20 = 0) AS few LEFT JOIN remote ON few.k = remote.id

-- bounded: subqueries with a TTL: EXISTS
SET state_ttl = '1 s';
SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.v <> a.id)
-- bounded: subqueries with a TTL: NOT IN
SET state_ttl = '1 s';
SELECT id FROM a WHERE k NOT IN (SELECT k FROM b WHERE v < 3)
-- bounded: subqueries with a TTL: a scalar
SET state_ttl = '1 s';
SELECT id, (SELECT MAX(v) FROM b WHERE b.k = a.k) AS v FROM a
-- bounded: subqueries with a TTL: EXCEPT
SET state_ttl = '1 s';
SELECT k FROM a EXCEPT SELECT k FROM b WHERE v < 3
-- bounded: subqueries with a TTL: INTERSECT
SET state_ttl = '1 s';
SELECT k FROM a INTERSECT SELECT k FROM b

-- bounded: top-N with a TTL
SET state_ttl = '1 s';
SELECT id, k, n FROM (SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY id DESC) AS n FROM a) WHERE n <= 3
-- unbounded: top-N
SELECT id, k FROM (SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY id DESC) AS n FROM a) WHERE n <= 3
-- bounded: top-N without partitions
SELECT id FROM a ORDER BY id DESC LIMIT 3
-- bounded: top-N over a table with deletes
SELECT id, k FROM (SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY id DESC) AS n FROM t) WHERE n <= 3
-- unbounded: top-N without partitions over groups
SELECT k, MAX(id) AS last FROM a GROUP BY k ORDER BY last DESC LIMIT 3
-- bounded: top-N in windows
SELECT id, k FROM (
  SELECT id, k, ROW_NUMBER() OVER (PARTITION BY k, window_start, window_end ORDER BY id DESC) AS n
  FROM TUMBLE(a, ts, INTERVAL '1' SECOND)
) WHERE n <= 3

-- bounded: OVER with a frame of time
SELECT id, SUM(v) OVER (PARTITION BY k ORDER BY ts RANGE BETWEEN INTERVAL '1' SECOND PRECEDING AND CURRENT ROW) AS total FROM a
-- bounded: OVER with a TTL
SET state_ttl = '1 s';
SELECT id, SUM(v) OVER (PARTITION BY k ORDER BY ts) AS total, LAG(v) OVER (PARTITION BY k ORDER BY ts) AS previous FROM a
-- unbounded: OVER
SELECT id, SUM(v) OVER (PARTITION BY k ORDER BY ts) AS total FROM a
-- bounded: OVER without partitions
SELECT id, SUM(v) OVER (ORDER BY ts) AS total FROM a
-- unbounded: the distinct values of OVER without partitions
SELECT id, COUNT(DISTINCT id) OVER (ORDER BY ts) AS ids FROM a
-- bounded: LEAD with a TTL
SET state_ttl = '1 s';
SELECT id, LEAD(v) OVER (PARTITION BY name ORDER BY ts) AS next FROM a
-- unbounded: LEAD
SELECT id, LEAD(v) OVER (PARTITION BY k ORDER BY ts) AS next FROM a
-- bounded: OVER in arrival order with a TTL
SET state_ttl = '1 s';
SELECT id, COUNT(DISTINCT id) OVER (PARTITION BY k ORDER BY PROCTIME()) AS ids FROM a
-- bounded: OVER a table with deletes
SELECT id, SUM(v) OVER (PARTITION BY name ORDER BY id) AS total FROM t
-- bounded: changing OVER with a TTL
SET state_ttl = '1 s';
SELECT id, RANK() OVER (ORDER BY id) AS place FROM a
-- unbounded: changing OVER
SELECT id, SUM(v) OVER (PARTITION BY k) AS total FROM a
-- bounded: RANK top-N without partitions
SELECT id FROM a QUALIFY RANK() OVER (ORDER BY id DESC) <= 3
-- bounded: RANK top-N with a TTL
SET state_ttl = '1 s';
SELECT id FROM a QUALIFY DENSE_RANK() OVER (PARTITION BY name ORDER BY id DESC) <= 300
-- unbounded: RANK top-N
SELECT id FROM a QUALIFY RANK() OVER (PARTITION BY k ORDER BY id DESC) <= 3
-- bounded: a large top-N with a TTL
SET state_ttl = '1 s';
SELECT id FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY id DESC) <= 300
-- bounded: OVER in windows
SELECT id, SUM(v) OVER (PARTITION BY k, window_start, window_end) AS total FROM TUMBLE(a, ts, INTERVAL '1' SECOND)

-- bounded: a pattern with WITHIN
SELECT * FROM a MATCH_RECOGNIZE (
  PARTITION BY k ORDER BY ts MEASURES S.id AS start_id
  PATTERN (S M* E) WITHIN INTERVAL '1' SECOND DEFINE M AS v >= 0, E AS v < 0
)
-- bounded: a pattern with a TTL
SET state_ttl = '1 s';
SELECT * FROM a MATCH_RECOGNIZE (
  PARTITION BY k ORDER BY ts MEASURES MATCH_NUMBER() AS n, NEXT(v) AS w ALL ROWS PER MATCH PATTERN (^ S E?)
)
-- bounded: a pattern whose matches finish
SELECT * FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts ALL ROWS PER MATCH WITH UNMATCHED ROWS PATTERN (S) DEFINE S AS v > 1)
-- bounded: a pattern in processing time
SELECT * FROM a MATCH_RECOGNIZE (
  PARTITION BY k ORDER BY PROCTIME() MEASURES S.id AS start_id PATTERN (S+) WITHIN INTERVAL '1' SECOND
)
-- unbounded: a pattern that numbers its matches
SELECT * FROM a MATCH_RECOGNIZE (
  PARTITION BY k ORDER BY ts MEASURES MATCH_NUMBER() AS n PATTERN (S) WITHIN INTERVAL '1' SECOND
)
-- unbounded: a pattern
SELECT * FROM a MATCH_RECOGNIZE (
  PARTITION BY k ORDER BY ts MEASURES S.id AS start_id PATTERN (S E) DEFINE E AS v < 0
)

-- bounded: merged INSERTs with a TTL and deletes
SET state_ttl = '1 s';
CREATE SINK out (k BIGINT, id BIGINT) WITH (connector = 'kafka', brokers = 'unused:9092', topic = 'out', key = 'k');
INSERT INTO out SELECT k, MAX(id) FROM a GROUP BY k;
INSERT INTO out SELECT k, MAX(id) FROM t GROUP BY k
-- unbounded: merged INSERTs of which one is append-only
CREATE SINK out (k BIGINT, id BIGINT) WITH (connector = 'kafka', brokers = 'unused:9092', topic = 'out', key = 'k');
INSERT INTO out SELECT k, id FROM a;
INSERT INTO out SELECT k, MAX(id) FROM t GROUP BY k

-- bounded: groups and DISTINCT over bounded input
SELECT k, COUNT(*) AS n FROM (SELECT DISTINCT k, id FROM fixed) GROUP BY k
-- bounded: the final rows of a bounded table
SELECT k, COUNT(*) AS n FROM fixed_table GROUP BY k
-- bounded: the final rows of a bounded changelog
CREATE VIEW counts AS SELECT k, COUNT(*) AS n FROM fixed GROUP BY k;
CREATE SINK changes WITH (connector = 'files', path = '/unused', operation = 'op') AS SELECT * FROM counts;
CREATE SINK result WITH (connector = 'files', path = '/unused-too') AS SELECT * FROM counts
