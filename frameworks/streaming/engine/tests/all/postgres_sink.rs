//! Tests of jobs that write to Debian's PostgreSQL server.

mod commits;
mod constraints;
mod dead_letters;
mod round_trip;
mod values;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use proffer_stream_engine::dataflow::LAST;
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::sql;
use proffer_test_kafka::wait_for;
use proffer_units::random::splitmix;

use proffer_test_postgres::Postgres;

struct Job {
    handle: Handle,
    thread: JoinHandle<Result<Outcome, LocalError>>,
}

impl Job {
    fn start(script: &str, workers: usize, store: Option<&Path>) -> Job {
        let plan = sql::plan(script).unwrap_or_else(|error| panic!("{error}"));
        let mut local = Local::new("job", workers);
        local.settings.epoch = Duration::from_millis(50);
        local.store = store.map(Path::to_owned);
        let handle = Handle::default();
        let control = handle.clone();
        let thread = thread::spawn(move || local.run(move || plan.graph().unwrap(), &control));
        Job { handle, thread }
    }

    fn wait(&self, what: &str, mut condition: impl FnMut() -> bool) {
        wait_for(what, || {
            let is_true = condition();
            assert!(is_true || !self.thread.is_finished(), "the job ended before {what}");
            is_true.then_some(())
        });
    }

    fn wait_for_outage(&self) {
        let is_outage = |text: &String| text.contains("failed to connect to PostgreSQL database postgres at 127.");
        let is_reported = || {
            self.handle
                .problems()
                .iter()
                .any(|(_, text)| text.iter().any(is_outage))
        };
        self.wait("the report of the outage", is_reported);
    }

    fn end(self) -> Result<Outcome, String> {
        self.thread.join().unwrap().map_err(|error| error.to_string())
    }

    fn kill(self) {
        self.handle.kill();
        self.end().unwrap();
    }
}

fn run(script: &str) {
    assert_eq!(Job::start(script, 2, None).end(), Ok(Outcome::Finished));
}

/// Waits until a row with this price, or a higher one, is in the table `log`.
fn wait_for_price(job: &Job, postgres: &Postgres, price: u64) {
    let query = format!("SELECT max(price) >= {price} FROM log");
    job.wait("the new rows", || postgres.run(&query) == "t\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn appends_and_upserts_survive_kills_of_the_job_and_of_the_database() {
    let Some(mut postgres) = Postgres::builder().tls().password("secret").start() else {
        return;
    };
    postgres.run(
        "CREATE TABLE log (auction bigint, price bigint);
         CREATE TABLE totals (auction bigint PRIMARY KEY, bids bigint, total bigint);
         CREATE TABLE parallel_totals (LIKE totals INCLUDING ALL)",
    );
    // The source is unbounded, so the query retracts rows. At any time, a third of the groups is deleted.
    let directory = tempfile::tempdir().unwrap();
    let (options, input) = (postgres.options(), directory.path().display());
    let totals =
        "SELECT auction, COUNT(*) AS bids, SUM(price) AS total FROM bids GROUP BY auction HAVING COUNT(*) % 3 <> 0";
    let script = format!(
        "CREATE SOURCE bids (auction BIGINT, price BIGINT) WITH (connector = 'files', path = '{input}/*.json', format = 'json');
         CREATE SINK log WITH ({options}, 'table' = 'log') AS SELECT * FROM bids;
         CREATE SINK totals WITH ({options}, 'table' = 'totals', key = 'auction') AS {totals};
         CREATE SINK parallel_totals WITH ({options}, 'table' = 'parallel_totals', key = 'auction', parallel = true) AS {totals}"
    );
    let store = directory.path().join("store");
    let mut written = 0;
    let mut write = || {
        let first = written;
        for file in 0..3 {
            let line = |price: u64| format!("{{\"auction\":{},\"price\":{price}}}\n", splitmix(price) % 200);
            let lines: String = (written..written + 100).map(line).collect();
            let path = directory.path().join(format!("{file}.json"));
            let mut file = File::options().create(true).append(true).open(path).unwrap();
            file.write_all(lines.as_bytes()).unwrap();
            written += 100;
        }
        first
    };
    for workers in [2, 3, 1] {
        let job = Job::start(&script, workers, Some(&store));
        wait_for_price(&job, &postgres, write());
        write();
        postgres.restart();
        wait_for_price(&job, &postgres, write());
        // This outage leaves a snapshot whose rows are not in the database.
        postgres.kill();
        write();
        job.wait_for_outage();
        job.kill();

        let job = Job::start(&script, workers + 1, Some(&store));
        job.wait_for_outage();
        postgres.restart();
        wait_for_price(&job, &postgres, write());
        assert_eq!(job.handle.permanent_problem(), None);
        job.kill();
    }
    let job = Job::start(&script, 2, Some(&store));
    wait_for_price(&job, &postgres, write());
    job.handle.drain();
    assert_eq!(job.end(), Ok(Outcome::Finished));

    let prices = postgres.run("SELECT count(*), count(DISTINCT price) FROM log");
    assert_eq!(prices, format!("{written}|{written}\n"));
    let expected =
        postgres.run("SELECT auction, count(*), sum(price) FROM log GROUP BY 1 HAVING count(*) % 3 <> 0 ORDER BY 1");
    assert!((100..180).contains(&expected.lines().count()));
    assert_eq!(postgres.run("TABLE totals ORDER BY 1"), expected);
    assert_eq!(postgres.run("TABLE parallel_totals ORDER BY 1"), expected);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn unique_values_move_between_rows_of_different_workers() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(
        "CREATE TABLE users (id int PRIMARY KEY, mail text UNIQUE DEFERRABLE);
         CREATE TABLE history (id int, mail text, op text)",
    );
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("changes.json");
    let mut file = File::create(&path).unwrap();
    let socket = postgres.run("SHOW unix_socket_directories");
    let options = postgres.options().replace(&postgres.host.to_string(), socket.trim());
    let script = format!(
        "CREATE TABLE input (id INT PRIMARY KEY, mail VARCHAR) WITH (connector = 'files', path = '{}', format = 'debezium');
         CREATE SINK users WITH ({options}, table = 'users', key = 'id') AS SELECT * FROM input;
         CREATE SINK history WITH ({options}, table = 'history', operation = 'op') AS SELECT * FROM input",
        path.display()
    );
    let job = Job::start(&script, 3, None);
    let upsert = |id: u32, mail: u32| format!("{{\"op\":\"u\",\"after\":{{\"id\":{id},\"mail\":\"{mail}\"}}}}\n");
    let delete = |id: u32| format!("{{\"op\":\"d\",\"before\":{{\"id\":{id}}}}}\n");
    let mut apply = |change: &dyn Fn(u32) -> String, condition: &str| {
        file.write_all((0..20).map(change).collect::<String>().as_bytes())
            .unwrap();
        // Equal values of `xmin` show that one transaction wrote all rows.
        let query = format!("SELECT count(*), count(DISTINCT xmin::text) FROM users WHERE {condition}");
        job.wait(condition, || postgres.run(&query) == "20|1\n");
    };
    apply(&|id| upsert(id, id), "mail::int = id");
    apply(&|id| upsert(id, 19 - id), "mail::int = 19 - id");
    apply(&|id| delete(id) + &upsert(100 + id, 19 - id), "mail::int = 119 - id");
    assert_eq!(job.handle.problems(), []);
    job.handle.drain();
    assert_eq!(job.end(), Ok(Outcome::Finished));
    assert_eq!(
        postgres.run("SELECT count(*) FROM users; SELECT op, count(*) FROM history GROUP BY 1 ORDER BY 1"),
        "20\ndelete|20\ninsert|40\nupdate_after|20\nupdate_before|20\n"
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_row_stays_when_one_insert_deletes_it_and_another_has_it() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run("CREATE TABLE accounts (id int PRIMARY KEY, balance int)");
    let directory = tempfile::tempdir().unwrap();
    let (path, store) = (directory.path().join("changes.json"), directory.path().join("store"));
    let mut file = File::create(&path).unwrap();
    let script = format!(
        "CREATE TABLE input (id INT PRIMARY KEY, kind VARCHAR) WITH (connector = 'files', path = '{}', format = 'debezium');
         CREATE SINK accounts (id INT, balance INT) WITH ({}, table = 'accounts', key = 'id');
         INSERT INTO accounts SELECT id, 1 FROM input WHERE kind IN ('credit', 'both');
         INSERT INTO accounts SELECT id, -1 FROM input WHERE kind IN ('debit', 'both')",
        path.display(),
        postgres.options()
    );
    // Each step runs after a restart with another number of workers.
    for (workers, kind, expected) in [
        (2, "debit", "20|-20"),
        (3, "credit", "20|20"),
        (1, "both", "20|-20"),
        (2, "credit", "20|20"),
        (3, "none", "0|"),
    ] {
        let job = Job::start(&script, workers, Some(&store));
        let update = |id| format!("{{\"op\":\"u\",\"after\":{{\"id\":{id},\"kind\":\"{kind}\"}}}}\n");
        file.write_all((0..20).map(update).collect::<String>().as_bytes())
            .unwrap();
        job.wait(kind, || {
            postgres.run("SELECT count(*), sum(balance) FROM accounts").trim() == expected
        });
        job.kill();
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn the_last_epoch_of_a_finished_job_is_committed_by_its_restart() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run("CREATE TABLE log (auction bigint, price bigint CONSTRAINT cheap CHECK (price < 0))");
    let store = tempfile::tempdir().unwrap();
    let script = format!(
        "CREATE SOURCE bids (auction BIGINT, price BIGINT) WITH (connector = 'generator', kind = 'bids', rows = 500);
         CREATE SINK log WITH ({}, 'table' = 'log') AS SELECT * FROM bids",
        postgres.options()
    );
    let job = Job::start(&script, 2, Some(store.path()));
    job.wait("the failed commit", || job.handle.permanent_problem().is_some());
    job.wait("the last snapshot", || job.handle.committed() == LAST);
    assert!(
        job.handle
            .permanent_problem()
            .unwrap()
            .1
            .contains(r#"check constraint "cheap""#)
    );
    job.kill();
    postgres.run("ALTER TABLE log DROP CONSTRAINT cheap");
    for _ in 0..2 {
        assert_eq!(Job::start(&script, 3, Some(store.path())).end(), Ok(Outcome::Finished));
        assert_eq!(postgres.run("SELECT count(*) FROM log"), "500\n");
    }
    // Without state, it is a new job.
    run(&script);
    assert_eq!(postgres.run("SELECT count(*) FROM log"), "1000\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn flinks_jdbc_options_and_primary_key_are_translated() {
    let Some(postgres) = Postgres::start() else { return };
    postgres
        .run("CREATE TABLE totals (shop text PRIMARY KEY, total int); INSERT INTO totals VALUES ('a', 0), ('c', 9)");
    run(&format!(
        "CREATE TABLE totals (shop STRING, total BIGINT, PRIMARY KEY (shop) NOT ENFORCED) WITH (
           'connector' = 'jdbc', 'url' = 'jdbc:postgresql://{}:{}/postgres', 'table-name' = 'public.Totals',
           'username' = 'postgres', 'driver' = 'org.postgresql.Driver', 'sink.buffer-flush.max-rows' = '1');
         INSERT INTO totals SELECT shop, SUM(n) FROM (VALUES ('a', 1), ('b', 2), ('a', 3)) AS sales (shop, n) GROUP BY shop",
        postgres.host, postgres.port
    ));
    assert_eq!(postgres.run("TABLE totals ORDER BY 1"), "a|4\nb|2\nc|9\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn invalid_sinks_are_rejected_when_planned() {
    let server = "connector = 'postgres', host = '127.0.0.1', database = 'shop', user = 'app'";
    let keyed = format!("{server}, 'table' = 't', key");
    let jdbc = "connector = 'jdbc', 'table-name' = 't', url";
    for (options, expected) in [
        (format!("{server}, 'table' = 't'"), "requires append-only input"),
        (format!("{keyed} = 'total'"), "may return several rows per key"),
        (format!("{keyed} = 'id'"), "column names out of auction, total"),
        (format!("{keyed} = 'auction', operation = 'op'"), "because key is set"),
        (
            format!("{server}, key = 'auction', 'table' = 'a.b.c'"),
            "TABLE or SCHEMA.TABLE",
        ),
        (
            format!("{server}, key = 'auction', 'table' = '{}'", "a".repeat(64)),
            "1 to 63 bytes",
        ),
        (
            format!("{keyed} = 'auction'").replace("127.0.0.1", "app:hunter2@127.0.0.1"),
            "a host name",
        ),
        (
            format!("{jdbc} = 'jdbc:postgresql://127.0.0.1/shop?password=hunter2'"),
            "without credentials",
        ),
        (
            format!("{jdbc} = 'jdbc:mysql://127.0.0.1/shop'"),
            "must be jdbc:postgresql:",
        ),
    ] {
        let script = format!(
            "CREATE SOURCE bids (auction BIGINT, price BIGINT) WITH (connector = 'generator', kind = 'bids');
             CREATE SINK out WITH ({options}) AS SELECT auction, SUM(price) AS total FROM bids GROUP BY auction"
        );
        let error = sql::plan(&script).unwrap_err().message;
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
