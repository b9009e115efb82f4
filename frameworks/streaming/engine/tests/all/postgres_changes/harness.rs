//! A job that reads a table and can be killed and resumed, and a comparison of its changelog with the database.

use std::collections::BTreeMap;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use proffer_skip::wait::Wait;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use proffer_stream_engine::update::Resume;
use serde_json::Value;
use tempfile::TempDir;

use proffer_test_postgres::Postgres;

/// The options of a job's sink. [`Job`] replaces the path.
pub(super) const SINK: &str = "connector = 'files', path = '/OUTPUT', operation = 'op'";
pub(super) const COLUMNS: &str = "id INT PRIMARY KEY, name VARCHAR";
pub(super) const SELECT: &str = "SELECT id, name FROM t";
pub(super) const NO_READERS: &str = "SELECT count(*) = 0 FROM pg_replication_slots WHERE active";

/// Creates the table `t`, and starts a job that has loaded it.
pub(super) fn follow(postgres: &Postgres) -> Job {
    postgres.run("CREATE TABLE t (id int PRIMARY KEY, name varchar(9), n int); INSERT INTO t VALUES (1, 'a', 0)");
    let job = Job::start(script(postgres, COLUMNS, SELECT), 2);
    job.wait_until_equal(postgres, SELECT);
    job
}

/// Drops the table `t`, its publication and all slots.
pub(super) fn reset(postgres: &Postgres) {
    wait_for_sql(postgres, NO_READERS);
    postgres.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots");
    postgres.run("DROP TABLE IF EXISTS t; DROP PUBLICATION IF EXISTS t");
}

/// Waits until the slot `t` has confirmed all WAL that exists now.
pub(super) fn wait_until_confirmed(postgres: &Postgres) {
    let lsn = postgres.run("SELECT pg_current_wal_flush_lsn()");
    let slot = "FROM pg_replication_slots WHERE slot_name = 't'";
    wait_for_sql(
        postgres,
        &format!("SELECT confirmed_flush_lsn >= '{}' {slot}", lsn.trim()),
    );
}

/// A SQL expression for a text that is too large and too random to be stored in its row.
pub(super) fn large(seed: &str) -> String {
    format!("(SELECT string_agg(md5(({seed})::text || n), '') FROM generate_series(1, 100) n)")
}

/// Polls until `pending` returns `None`. Its text explains a timeout.
#[track_caller]
pub(super) fn wait(mut pending: impl FnMut() -> Option<String>) {
    let wait = Wait::up_to(Duration::from_secs(90)).every_ms(50);
    wait.blocking("a condition", || pending().map_or(Ok(()), Err));
}

/// Waits until a query returns true.
pub(super) fn wait_for_sql(postgres: &Postgres, query: &str) {
    wait(|| (postgres.run(query) != "t\n").then(|| query.to_owned()));
}

/// Returns the sorted rows of a query, with spaces between the values.
pub(super) fn query(postgres: &Postgres, query: &str) -> Vec<String> {
    let output = postgres
        .psql()
        .args(["-F", " ", "-P", "null=NULL", "-c", query])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut rows: Vec<String> = String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect();
    rows.sort();
    rows
}

/// A script that declares the table `t`, with a slot of that name, and writes the changes of `select`.
pub(super) fn script(postgres: &Postgres, columns: &str, select: &str) -> String {
    format!(
        "CREATE TABLE t ({columns}) WITH ({}, table = 't', slot = 't');
         CREATE SINK out WITH ({SINK}) AS {select}",
        postgres.options()
    )
}

/// A script with the sink `out`. Its snapshots and its output outlive each run.
pub(super) struct Job {
    pub(super) script: String,
    pub(super) store: TempDir,
    output: TempDir,
    pub(super) handle: Handle,
    resume: Resume,
    thread: Option<JoinHandle<Outcome>>,
}

impl Job {
    pub(super) fn start(script: String, workers: usize) -> Job {
        let mut job = Job {
            script,
            store: TempDir::new().unwrap(),
            output: TempDir::new().unwrap(),
            handle: Handle::default(),
            resume: Resume::default(),
            thread: None,
        };
        job.restart(workers);
        job
    }

    /// Kills the job if it runs, and resumes it from its newest snapshot.
    pub(super) fn restart(&mut self, workers: usize) {
        self.kill();
        let script = self.script.replace("/OUTPUT", self.output.path().to_str().unwrap());
        let plan = sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
        let mut local = Local::new("changes", workers);
        local.settings.epoch = Duration::from_millis(50);
        local.store = Some(self.store.path().to_owned());
        self.handle = Handle::default();
        let handle = self.handle.clone();
        let resume = self.resume.clone();
        let graph = move || {
            let mut graph = plan.graph().unwrap();
            graph.resume_with(resume.clone());
            graph
        };
        self.thread = Some(thread::spawn(move || local.run(graph, &handle).unwrap()));
    }

    /// Restarts the job with a request to reload the table `t`.
    pub(super) fn reload(&mut self) {
        *self.resume.reloads.entry("t".to_owned()).or_default() += 1;
        self.restart(2);
    }

    /// Reloads the table `t`, and checks that the job equals it, and follows it again.
    pub(super) fn check_reload(&mut self, postgres: &Postgres) {
        self.reload();
        self.wait_until_equal(postgres, SELECT);
        postgres.run("INSERT INTO t (id, name) SELECT max(id) + 1, 'later' FROM t");
        self.wait_until_equal(postgres, SELECT);
        assert_eq!(self.handle.permanent_problem(), None);
    }

    /// Waits until the source has stopped for a reason that contains `text`, and checks that it names the remedy.
    #[track_caller]
    pub(super) fn wait_until_stopped(&self, text: &str) {
        wait(|| {
            let is_running = self.handle.permanent_problem().is_none();
            is_running.then(|| format!("no stop for {text}: {:?}", self.handle.problems().last()))
        });
        let (_, message) = self.handle.permanent_problem().unwrap();
        assert!(
            message.contains(text) && message.contains("`proffer stream reload ") && !message.contains("JOB TABLE"),
            "{message}"
        );
    }

    pub(super) fn kill(&mut self) {
        self.handle.kill();
        self.thread.take().map(|thread| thread.join().unwrap());
    }

    /// Reads what is committed now, and finishes.
    pub(super) fn drain(&mut self) {
        let thread = self.thread.take().unwrap();
        wait(|| {
            // A worker that has not started yet would miss the command.
            self.handle.drain();
            (!thread.is_finished()).then(|| format!("{:?}", self.handle.problems()))
        });
        assert_eq!(thread.join().unwrap(), Outcome::Finished);
    }

    /// The committed changes, in any order: a row with 1 if it was inserted, and with -1 if it was retracted.
    pub(super) fn changes(&self) -> Vec<(String, i32)> {
        let files = std::fs::read_dir(&self.output)
            .unwrap()
            .map(|file| file.unwrap().path());
        let published = files.filter(|path| path.extension().is_some_and(|extension| extension == "json"));
        let lines: String = published.map(|path| std::fs::read_to_string(path).unwrap()).collect();
        lines.lines().map(parse_change).collect()
    }

    /// The rows that remain when the committed changes are applied. A row that is inserted or retracted twice shows.
    pub(super) fn rows(&self) -> Vec<String> {
        let mut counts: BTreeMap<String, i32> = BTreeMap::new();
        for (row, count) in self.changes() {
            *counts.entry(row).or_default() += count;
        }
        let remaining = counts.into_iter().filter_map(|(row, count)| match count {
            0 => None,
            1 => Some(row),
            _ => Some(format!("{count} times {row}")),
        });
        remaining.collect()
    }

    /// Waits until the job's rows equal the result of a query.
    pub(super) fn wait_until_equal(&self, postgres: &Postgres, select: &str) {
        let expected = query(postgres, select);
        wait(|| {
            let rows = self.rows();
            let difference = rows.iter().zip(&expected).find(|(row, expected)| row != expected);
            let (counts, troubles) = ((rows.len(), expected.len()), self.handle.problems());
            (rows != expected).then(|| format!("{counts:?} rows, {difference:?}, {troubles:?}"))
        });
    }

    /// Waits until the job reports a problem that contains `text`.
    pub(super) fn wait_for_trouble(&self, text: &str) {
        wait(|| {
            let troubles = self.handle.problems();
            let mut messages = troubles.iter().filter_map(|(_, trouble)| trouble.as_ref());
            (!messages.any(|message| message.contains(text))).then(|| format!("{text} is not in {troubles:?}"))
        });
    }
}

fn parse_change(line: &str) -> (String, i32) {
    let mut fields: BTreeMap<String, Value> = serde_json::from_str(line).unwrap();
    let is_insert = matches!(fields.remove("op").unwrap().as_str(), Some("insert" | "update_after"));
    let mut fields: Vec<_> = fields.into_iter().collect();
    fields.sort_by_cached_key(|(name, _)| line.find(&format!("\"{name}\":")));
    let values = fields.into_iter().map(|(_, value)| match value {
        Value::String(text) => text,
        Value::Null => "NULL".to_owned(),
        other => other.to_string(),
    });
    (values.collect::<Vec<_>>().join(" "), if is_insert { 1 } else { -1 })
}

impl Drop for Job {
    fn drop(&mut self) {
        self.handle.kill();
        self.thread.take().map(JoinHandle::join);
    }
}
