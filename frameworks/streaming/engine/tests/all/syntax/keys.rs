//! The unique keys that a keyed sink requires of a query.

use proffer_stream_engine::sql;

const TABLES: &str = "
CREATE TABLE t (id INT PRIMARY KEY, n BIGINT, d DECIMAL(10, 2), name VARCHAR)
WITH (connector = 'files', path = '/t', format = 'debezium');
CREATE TABLE u (id BIGINT PRIMARY KEY, n BIGINT) WITH (connector = 'files', path = '/u', format = 'debezium');
CREATE VIEW constant AS SELECT 1 AS one, n FROM u;
";

/// Each line is `+` for a query whose column `k` is unique, or `-`, and the query.
const QUERIES: &str = "
+ SELECT CAST(id AS BIGINT) AS k FROM t
+ SELECT CAST(CAST(id AS DECIMAL(12, 2)) AS VARCHAR) AS k FROM t
+ SELECT CAST(id AS DOUBLE) AS k FROM t
+ SELECT id, id AS k FROM t
+ SELECT CAST(d AS DECIMAL(14, 4)) AS k, COUNT(*) FROM t GROUP BY d
+ SELECT t.id AS k, u.n FROM t LEFT JOIN u USING (id)
+ SELECT id AS k FROM t RIGHT JOIN u USING (id)
+ SELECT u.id AS k, t.name FROM u JOIN t ON u.n = t.id
+ SELECT n AS k, COUNT(*) FROM t GROUP BY n, name HAVING name = 'a'
+ SELECT id AS k FROM t WHERE EXISTS (SELECT 1 FROM u)
+ SELECT id AS k FROM t WHERE NOT EXISTS (SELECT 1 FROM u WHERE n = 5)
+ SELECT id AS k, EXISTS (SELECT * FROM u WHERE id = 5) FROM t
+ SELECT id AS k FROM t WHERE 5 IN (SELECT n FROM u)
+ SELECT id AS k FROM t WHERE EXISTS (SELECT 1 FROM constant WHERE one = t.n)
+ SELECT id AS k FROM t WHERE EXISTS (SELECT 1 FROM u WHERE t.n = 1)
+ SELECT id AS k FROM t WHERE EXISTS (SELECT 1 FROM u WHERE u.n > t.n)
+ SELECT id AS k FROM t WHERE id IN (SELECT n FROM u)
+ SELECT id AS k FROM u WHERE n IN (SELECT id FROM t)
- SELECT CAST(id AS INT) AS k FROM u
- SELECT CAST(id AS DOUBLE) AS k FROM u
- SELECT CAST(id AS DECIMAL(9, 0)) AS k FROM t
- SELECT CAST(id AS VARCHAR(2)) AS k FROM t
- SELECT CAST(d AS DECIMAL(20, 1)) AS k, COUNT(*) FROM t GROUP BY d
- SELECT COALESCE(n, 0) AS k, COUNT(*) FROM t GROUP BY n
- SELECT n AS k, COUNT(*) FROM t GROUP BY n, name HAVING name = 'a' OR name = 'b'
- SELECT id AS k FROM t JOIN constant ON one = t.n
";

#[test]
fn lossless_casts_and_constants_keep_a_unique_key() {
    let failure = |case: &str| {
        let options = "connector = 'kafka', brokers = 'localhost:9092', topic = 'o', key = 'k'";
        let planned = sql::plan(&format!("{TABLES} CREATE SINK o WITH ({options}) AS {}", &case[2..]));
        match planned {
            Ok(_) => case.starts_with('-').then(|| case.to_owned()),
            Err(error) if case.starts_with('-') && error.message.contains("several rows per key") => None,
            Err(error) => Some(format!("{case}: {}", error.message)),
        }
    };
    let failures: Vec<_> = QUERIES.trim().lines().filter_map(failure).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}
