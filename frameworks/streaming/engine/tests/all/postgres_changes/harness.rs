//! A job that reads a table and can be killed and resumed, and a comparison of its changelog with the database.

use std::collections::BTreeMap;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use proffer_skip::wait::Wait;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use tempfile::TempDir;

use crate::memory::Memory;
use crate::sql_run::graph;
use proffer_test_postgres::Postgres;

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

/// Returns the sorted rows of a query, in the format of [`Memory`].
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
         CREATE SINK out WITH (connector = 'blackhole') AS {select}",
        postgres.options()
    )
}

/// A script with the sink `out`. Its snapshots and its output outlive each run.
pub(super) struct Job {
    pub(super) script: String,
    pub(super) store: TempDir,
    pub(super) output: Memory,
    pub(super) handle: Handle,
    thread: Option<JoinHandle<Outcome>>,
}

impl Job {
    pub(super) fn start(script: String, workers: usize) -> Job {
        let mut job = Job {
            script,
            store: TempDir::new().unwrap(),
            output: Memory::default(),
            handle: Handle::default(),
            thread: None,
        };
        job.restart(workers);
        job
    }

    /// Kills the job if it runs, and resumes it from its newest snapshot.
    pub(super) fn restart(&mut self, workers: usize) {
        self.kill();
        let plan = sql::plan(&self.script).unwrap_or_else(|error| panic!("{error}"));
        let memories = BTreeMap::from([("out".to_owned(), self.output.clone())]);
        let mut local = Local::new("changes", workers);
        local.settings.epoch = Duration::from_millis(50);
        local.store = Some(self.store.path().to_owned());
        self.handle = Handle::default();
        let handle = self.handle.clone();
        let run = move || local.run(move || graph(&plan, &memories), &handle).unwrap();
        self.thread = Some(thread::spawn(run));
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

    /// The rows that remain when the committed changes are applied. A row that is inserted or retracted twice shows.
    pub(super) fn rows(&self) -> Vec<String> {
        let mut counts: BTreeMap<String, i32> = BTreeMap::new();
        for change in self.output.rows() {
            let (row, operation) = change.rsplit_once(' ').unwrap();
            *counts.entry(row.to_owned()).or_default() += operation.parse::<i32>().unwrap().signum();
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

impl Drop for Job {
    fn drop(&mut self) {
        self.handle.kill();
        self.thread.take().map(JoinHandle::join);
    }
}
