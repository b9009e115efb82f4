//! The options of the PostgreSQL connector.

use std::fs;

use proffer_test_postgres::{Postgres, pem};
use rcgen::generate_simple_self_signed;

use super::harness::{Job, check, read, write};

#[test]
#[ignore = "run by .ci/run databases"]
fn the_options_of_a_connection_reach_and_verify_the_server() {
    let Some(mut postgres) = Postgres::builder().tls().password("sesame").start() else {
        return;
    };
    postgres.run("CREATE TABLE t AS SELECT 'a'::char(2) AS c, 1 AS n; ALTER TABLE t ADD PRIMARY KEY (n)");
    let (_, ca) = postgres
        .option_pairs()
        .into_iter()
        .find(|(key, _)| *key == "tls.ca")
        .unwrap();
    let parts = [
        (
            "postgres/host postgres/port",
            format!("host = '{}', port = {}", postgres.host, postgres.port),
        ),
        ("postgres/database", "database = 'postgres'".to_owned()),
        ("postgres/user", "user = 'postgres'".to_owned()),
        ("postgres/password", "password = 'sesame'".to_owned()),
        ("postgres/table", "table = 't'".to_owned()),
        ("postgres_source/bounded", "bounded = true".to_owned()),
        ("tls/tls", format!("tls = true, tls.ca = '{ca}'")),
    ];
    let all: String = parts.iter().map(|(_, part)| format!(", {part}")).collect();
    let job = |options: &str| read("c VARCHAR, n INT", &format!("connector = 'postgres' {options}"));
    for (ids, part) in &parts {
        check(ids, part, "a,1", |option| {
            job(&all.replace(&format!(", {part}"), option))
        });
    }
    let with = |option: &str| job(&format!("{all} {option}"));
    check("postgres_source/conversion", "conversion = 'legacy'", "a ,1", with);

    // The server gets a certificate for another name.
    let certified = generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    fs::write(&ca, pem("CERTIFICATE", certified.cert.der())).unwrap();
    fs::write(
        ca.replace(".crt", ".key"),
        pem("PRIVATE KEY", &certified.signing_key.serialize_der()),
    )
    .unwrap();
    postgres.restart();
    let remedy = "tls.verify = 'ca'";
    assert!(with("").unwrap_err().contains(remedy));
    check("postgres/tls.verify", remedy, "a,1", with);
    let without_ca = job(&all.replace(&format!("tls.ca = '{ca}'"), remedy));
    assert!(without_ca.unwrap_err().contains("unless tls and tls.ca are set"));

    // The running server keeps its certificate, and the job trusts another.
    let other = generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    fs::write(&ca, pem("CERTIFICATE", other.cert.der())).unwrap();
    assert!(with(&format!(", {remedy}")).unwrap_err().contains("is not trusted"));
}

#[test]
#[ignore = "run by .ci/run databases"]
fn the_options_of_a_sink_decide_its_statements() {
    let Some(postgres) = Postgres::start() else { return };
    let sink = format!("{}, table = 't'", postgres.options());
    let reset = || {
        postgres.run("DROP TABLE IF EXISTS t, log, proffer_commits");
        postgres.run("CREATE TABLE t (n bigint PRIMARY KEY, a int, writer int DEFAULT pg_backend_pid())");
    };
    check(
        "postgres_sink/commit_table",
        "commit_table = 'log'",
        "log\n",
        |option| {
            reset();
            write("n", &format!("{sink} {option}")).map(|()| postgres.run("SELECT to_regclass('log')"))
        },
    );
    check("postgres_sink/parallel", "parallel = true", "2\n", |option| {
        reset();
        let script = format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 100);
             CREATE SINK o WITH ({sink}, key = 'n' {option}) AS SELECT n FROM s"
        );
        Job::start(&script, 2)?
            .finish()
            .map(|()| postgres.run("SELECT count(DISTINCT writer) FROM t"))
    });
    check("postgres_sink/key", "key = 'n'", "7\n7\n", |option| {
        reset();
        postgres.run("INSERT INTO t VALUES (0, 1)");
        write("n, 7 AS a", &format!("{sink} {option}")).map(|()| postgres.run("SELECT a FROM t"))
    });
}
