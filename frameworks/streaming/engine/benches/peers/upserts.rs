//! Upserts of a CSV file into PostgreSQL: a job with snapshots, beside COPY and one merge by `psql`.

use std::fs;
use std::path::Path;
use std::time::Instant;

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use proffer_units::random::splitmix;

use proffer_test_postgres::Postgres;

const ROWS: f64 = 500_000.0;
const ROUNDS: usize = 3;

pub(crate) fn run(scale: f64) {
    let Some(postgres) = Postgres::builder().setting("fsync=on").start() else {
        return;
    };
    let rows = (ROWS * scale) as u64;
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("accounts.csv");
    write_input(&input, rows);
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let store = directory.path().join(format!("store-{round}"));
        let (our_seconds, our_table) = measure(&postgres, rows, || run_job(&postgres, &input, &store));
        let (their_seconds, their_table) = measure(&postgres, rows, || run_psql(&postgres, &input));
        assert_eq!(our_table, their_table, "the tables differ");
        ours.push(our_seconds);
        theirs.push(their_seconds);
    }
    let (ours, theirs) = (median(ours), median(theirs));
    println!("{rows} upserts, half of them updates; median of {ROUNDS} rounds, with equal tables");
    println!("proffer  {ours:.2} s  {:.0} rows/s", rows as f64 / ours);
    println!("psql     {theirs:.2} s  {:.0} rows/s", rows as f64 / theirs);
    println!("ratio    {:.2} (aim: at most 1.5)", ours / theirs);
}

/// Writes each key once, in random order.
fn write_input(path: &Path, rows: u64) {
    let mut ids: Vec<u64> = (0..rows).collect();
    ids.sort_by_key(|id| splitmix(*id));
    let line = |id: &u64| {
        let cents = splitmix(*id) % 10_000_000;
        format!(
            "{id},customer {id},{}.{:02},2026-03-01T12:00:{:02}Z\n",
            cents / 100,
            cents % 100,
            id % 60
        )
    };
    let lines: String = ids.iter().map(line).collect();
    fs::write(path, format!("id,name,balance,changed\n{lines}")).unwrap();
}

/// Returns the seconds that `write` takes on a table with every other key, and the checksum of the table afterwards.
fn measure(postgres: &Postgres, rows: u64, write: impl FnOnce()) -> (f64, String) {
    postgres.run(&format!(
        "DROP TABLE IF EXISTS accounts;
         CREATE TABLE accounts (id bigint PRIMARY KEY, name text, balance numeric(12, 2), changed timestamptz)
         WITH (autovacuum_enabled = false);
         INSERT INTO accounts SELECT id, 'new', 0 FROM generate_series(0, {rows} - 1, 2) AS id"
    ));
    postgres.run("VACUUM ANALYZE accounts");
    postgres.run("CHECKPOINT");
    let started_at = Instant::now();
    write();
    let seconds = started_at.elapsed().as_secs_f64();
    (
        seconds,
        postgres.run("SELECT count(*), sum(hashtext(accounts::text)) FROM accounts"),
    )
}

fn run_job(postgres: &Postgres, input: &Path, store: &Path) {
    let plan = sql::plan(&format!(
        "CREATE SOURCE input (id BIGINT, name VARCHAR, balance DECIMAL(12, 2), changed TIMESTAMP)
         WITH (connector = 'files', path = '{}', format = 'csv', header = true, bounded = true);
         CREATE SINK accounts WITH ({}, 'table' = 'accounts', key = 'id') AS SELECT * FROM input",
        input.display(),
        postgres.options()
    ));
    let plan = plan.unwrap_or_else(|error| panic!("{error}"));
    let mut local = Local::new("upserts", 1);
    local.store = Some(store.to_owned());
    let outcome = local.run(move || plan.graph().unwrap(), &Handle::default());
    assert_eq!(outcome.unwrap(), Outcome::Finished);
}

/// The merge is sorted by key, as the sink's is.
fn run_psql(postgres: &Postgres, input: &Path) {
    let statements = [
        "CREATE TEMPORARY TABLE staged (LIKE accounts)",
        "COPY staged FROM STDIN (FORMAT csv, HEADER)",
        "INSERT INTO accounts SELECT * FROM staged ORDER BY id ON CONFLICT (id)
         DO UPDATE SET name = excluded.name, balance = excluded.balance, changed = excluded.changed",
    ];
    let mut psql = postgres.psql();
    psql.arg("--single-transaction").stdin(fs::File::open(input).unwrap());
    psql.args(statements.iter().flat_map(|statement| ["-c", statement]));
    assert!(psql.status().unwrap().success());
}

fn median(mut seconds: Vec<f64>) -> f64 {
    seconds.sort_by(f64::total_cmp);
    seconds[seconds.len() / 2]
}
