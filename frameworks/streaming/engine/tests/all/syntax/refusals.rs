//! Syntax that the parser accepts and the planner does not apply. A case is a query or statements, and after ` => ` a
//! part of its error.

use proffer_stream_engine::sql::{self, PlanVersion};

use super::TABLES;

/// Planner versions 1 and 2 ignore these forms, or read them as something else.
const SINCE_VERSION_3: &str = r"
SELECT 123abc => invalid number `123abc`
SELECT 1e => invalid number `1e`
SELECT 1L => invalid number `1L`
SELECT 0b12 => invalid number `0b12`
SELECT 0x1FG => invalid number
SELECT 0x => invalid number
SELECT 1_ => invalid number
SELECT 1__0 => invalid number
SELECT 1.5_ => invalid number
SELECT 1e999 => out of range
SELECT 0xffffffffffffffffffffffffffffffffff => out of range
SELECT 'a' 'b' => found `'b'`
SELECT x'1f' 'b' FROM a => found `'b'`
SELECT k FROM a 'b' => found `'b'`
SELECT 1 = 1 = TRUE => cannot be chained
SELECT + 'a' => requires a number
SELECT k EMIT CHANGES + 1 FROM a => remove EMIT
SELECT k FROM a /*+ OPTIONS ('rows' = '1') */ => hint OPTIONS
SELECT /*+ STATE_TTL('a' = '1d') */ k FROM a => hint STATE_TTL
SELECT x FROM a JOIN b => requires ON or USING
SELECT x FROM a LEFT JOIN b => requires ON or USING
SELECT x FROM a PASTE JOIN b => requires ON or USING
SELECT x FROM a ANY LEFT JOIN b USING (k) => ANY JOIN
SELECT m FROM a FULL JOIN LATERAL (SELECT k AS m) AS t ON TRUE => requires JOIN or LEFT JOIN
SELECT x FROM a JOIN b USING (k, K) => more than once
SELECT y FROM a, b JOIN a AS d USING (x) => unknown column `x`
WITH t AS (SELECT 1), t AS (SELECT 2) SELECT * FROM t => more than once
SELECT k FROM a ORDER BY 'x' LIMIT 1 => must be a position
SELECT k FROM a ORDER BY -1 LIMIT 1 => must be a position
SELECT k FROM a ORDER BY 1.5 LIMIT 1 => must be a position
SELECT COUNT(*) FROM (SELECT x AS k, -x AS k FROM a ORDER BY k LIMIT 1) AS t => ambiguous
SELECT COUNT(*) FROM (SELECT x AS n, MAX(k) AS n FROM a GROUP BY n) AS t => ambiguous
SELECT COUNT(*) FROM (SELECT MIN(x) AS n, MAX(x) AS n FROM a HAVING n > 0) AS t => ambiguous
SELECT SUM(x) OVER w FROM a WINDOW w AS (ORDER BY k), w AS (ORDER BY x) => more than once
SELECT SUM(x) OVER (w ORDER BY x) FROM a WINDOW w AS (ORDER BY k) => already has ORDER BY
SELECT SUM(x) OVER (v PARTITION BY x) FROM a WINDOW w AS (PARTITION BY k), v AS w => already has PARTITION BY
SELECT k FROM a WINDOW w AS (ORDER BY k ROWS 1 PRECEDING), v AS (w ROWS 2 PRECEDING) => already has a frame
SELECT LISTAGG('a' ORDER BY k) WITHIN GROUP (ORDER BY x) FROM a => both ORDER BY
SELECT COUNT(*) FROM s GROUP BY TUMBLE(ts, INTERVAL '1' HOUR) FILTER (WHERE n > 0) => FILTER
SELECT COUNT(*) FROM s GROUP BY TUMBLE(DISTINCT ts, INTERVAL '1' HOUR) => DISTINCT
SELECT COUNT(*) FROM s GROUP BY TUMBLE(ts, INTERVAL '1' HOUR) OVER () => OVER
SELECT n FROM TUMBLE(s, DESCRIPTOR(DISTINCT ts), INTERVAL '1' HOUR) => DISTINCT
SELECT TUMBLE_END(ts, INTERVAL '2' HOUR) FROM s GROUP BY TUMBLE(ts, INTERVAL '1' HOUR) => window in GROUP BY
SELECT SESSION_END(ts, INTERVAL '1' HOUR) FROM s GROUP BY TUMBLE(ts, INTERVAL '1' HOUR) => window in GROUP BY
SELECT COUNT(*) FROM s GROUP BY TUMBLE(ts, INTERVAL '1' HOUR, late => 5) => name of a sink
SELECT n FROM s WHERE EXISTS (SELECT 1 FROM p WHERE id = n SORT BY id) => SORT BY
SELECT n FROM s WHERE EXISTS (SELECT TOP 0 1 FROM p WHERE id = n) => TOP
SELECT n FROM s WHERE EXISTS (SELECT 1 FROM p WHERE id = n FOR UPDATE) => unsupported clause
SELECT k FROM a WHERE EXISTS ((SELECT 1 FROM b) FOR UPDATE) => unsupported clause
SELECT ts + INTERVAL '0.0005' SECOND FROM s => whole number of milliseconds
SELECT ts + INTERVAL '1.55' SECOND (2, 1) FROM s => fit its precision
SELECT CAST(1.55 AS DOUBLE(3, 1)) => cannot apply
SELECT CAST('abc' AS BINARY(2)) => cannot apply
SELECT CAST('abc' AS VARCHAR(2 OCTETS)) => cannot apply
SELECT CAST(ARRAY['abc'] AS ARRAY<VARCHAR(1)>) => cannot apply
SELECT CAST(ROW(ts) AS ROW<t TIMESTAMP(0)>) FROM s => cannot apply
SELECT CAST(1 AS INT WITH LOCAL TIME ZONE) => found `WITH`
CREATE SINK t (r ROW<u INT COMMENT 5>) WITH (connector = 'blackhole') => string in single quotes
CREATE SINK t (u INT, v INT) WITH (connector = 'blackhole'); INSERT INTO t (u, U) SELECT 1, 2 => more than once
CREATE SINK t (u INT NOT NULL NULL) WITH (connector = 'blackhole') => both NULL and NOT NULL
CREATE SINK t (CONSTRAINT named u INT) WITH (connector = 'blackhole') => expected PRIMARY KEY
CREATE SINK t WITH (conn ector = 'blackhole') => expected =
CREATE SINK t WITH (connector = 'blackhole', state_ttl = '1 h', state_ttl = '2 h') => more than once
CREATE TABLE t (u INT PRIMARY KEY, v INT PRIMARY KEY) WITH (connector = 'files', path = '/t') => one primary key
CREATE TABLE t (u INT, PRIMARY KEY) WITH (connector = 'files', path = '/t') => list of columns
CREATE TABLE t (u INT, PRIMARY KEY (u, u)) WITH (connector = 'files', path = '/t') => more than once
DROP anything (1) EXISTS a => found `DROP`
";

const ALWAYS: &str = r"
SELECT k FROM (SELECT a.k, b.k FROM a, b) AS t => ambiguous
SELECT x FROM a CROSS JOIN b JOIN c USING (k) => ambiguous
SELECT x FROM a CROSS JOIN b NATURAL JOIN c => ambiguous
SELECT a.k FROM (a JOIN b USING (k)) AS j => unknown table
SELECT x FROM a JOIN b USING (a.k) => qualified names
SELECT x FROM a JOIN b USING (k) AS j => alias
SELECT x FROM a LEFT SEMI JOIN b USING (k) => SEMI JOIN
SELECT x FROM a CROSS APPLY b => APPLY
SELECT x FROM a POSITIONAL JOIN b => POSITIONAL JOIN
SELECT x FROM a TABLESAMPLE BERNOULLI (1) => TABLESAMPLE
SELECT x FROM a WITH (NOLOCK) => table hints
SELECT x FROM a AS t (x INT, k INT) => types
SELECT x FROM a PIVOT (SUM(x) FOR k IN (1)) => PIVOT
SELECT x FROM a LATERAL VIEW EXPLODE(k) t AS e => LATERAL VIEW
SELECT e FROM UNNEST(ARRAY[1]) AS u (e) WITH OFFSET => WITH
SELECT x INTO t FROM a => SELECT INTO
SELECT x FROM a SORT BY x => SORT BY
SELECT x FROM a FOR UPDATE => unsupported clause
WITH RECURSIVE t AS (SELECT 1) SELECT * FROM t => RECURSIVE
SELECT x FROM a UNION BY NAME SELECT y FROM b => BY NAME
SELECT x FROM a LIMIT 1 => ORDER BY if
SELECT n FROM s LIMIT 5 => ORDER BY if
SELECT SUM(x) FROM a LIMIT 1 OFFSET 1 => ORDER BY if
SELECT x FROM a ORDER BY x FETCH FIRST 1 ROW WITH TIES => LIMIT requires
SELECT x FROM a ORDER BY x FETCH FIRST 1 PERCENT ROWS ONLY => LIMIT requires
SELECT SUM(x) OVER (ORDER BY k ROWS 1 PRECEDING EXCLUDE TIES) FROM a => EXCLUDE
SELECT COUNT(a.*) FROM a => wildcard
SELECT ABS(DISTINCT x) FROM a => DISTINCT
SELECT ABS(x) FILTER (WHERE k = 1) FROM a => FILTER
SELECT SUM(x LIMIT 1) FROM a => clauses
SELECT SUM(x) WITHIN GROUP (ORDER BY k) FROM a => WITHIN GROUP
SELECT SUM(x) RESPECT NULLS FROM a => RESPECT NULLS
SELECT 2 ^ 3 => unsupported operator
SELECT 2 DIV 3 => unsupported operator
SELECT 2 & 3 => unsupported operator
SELECT TRUE XOR TRUE => unsupported operator
SELECT 'a' COLLATE de => unsupported expression
SELECT 'a' LIKE ANY ('a', 'b') => unsupported expression
SELECT N'a' => unsupported literal
SELECT ts + INTERVAL '1:30' HOUR TO MINUTE FROM s => invalid interval
SELECT CAST(1 AS INT UNSIGNED) => unsupported type
SELECT n FROM TUMBLE(TABLE s PARTITION BY k, ts, INTERVAL '1' HOUR) => only SESSION
SELECT COUNT(*) FROM SESSION(s PARTITION BY k, ts, INTERVAL '1' HOUR) GROUP BY window_end => PARTITION BY keys
SELECT COUNT(*) FROM SESSION(s PARTITION BY k, ts, INTERVAL '1' HOUR) GROUP BY window_end, k, n => PARTITION BY keys
SELECT COUNT(*) FROM s LEFT JOIN s AS r ON s.ts = r.ts GROUP BY TUMBLE(r.ts, INTERVAL '1' HOUR) => event time
CREATE SINK t WITH (connector = 'files', path = '/t', partition_by = 'k') AS SELECT * FROM a, b => has twice
";

/// Returns the cases whose outcome with this planner version is not as expected.
fn failures(table: &str, version: PlanVersion, is_refused: bool) -> Vec<String> {
    let failure = |case: &str| {
        let (text, message) = case.rsplit_once(" => ").unwrap();
        let is_query = text.starts_with("SELECT") || text.starts_with("WITH");
        let script = format!("{TABLES}{}{text}", if is_query { "INSERT INTO o " } else { "" });
        match sql::plan_accepted(&sql::pin(&script, version)) {
            Ok(_) => is_refused.then(|| format!("{text}: accepted")),
            Err(error) if is_refused && error.message.contains(message) => None,
            Err(error) => Some(format!("{text}: {}", error.message)),
        }
    };
    table.trim().lines().filter_map(failure).collect()
}

#[test]
fn unsupported_syntax_is_refused() {
    let failures = [SINCE_VERSION_3, ALWAYS].map(|table| failures(table, PlanVersion::CURRENT, true));
    assert!(failures.concat().is_empty(), "{failures:#?}");
}

#[test]
fn new_refusals_do_not_stop_stored_jobs() {
    let failures = [PlanVersion::V1, PlanVersion::V2].map(|version| failures(SINCE_VERSION_3, version, false));
    assert!(failures.concat().is_empty(), "{failures:#?}");
}
