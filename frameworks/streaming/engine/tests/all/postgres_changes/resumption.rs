//! Interruptions at exact points. These tests drive the split as a worker does, and see each record that it returns.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::{Child, Stdio};
use std::sync::Arc;

use proffer_stream_engine::batch::{DataType, Field, Schema};
use proffer_stream_engine::connect::{self, DELETES, Progress, ReadResult, SourceContext, Split, Waker};
use proffer_stream_engine::format::Columns;

use super::harness::{self, NO_READERS, follow, query, reset, wait, wait_for_sql};
use crate::memory::texts;
use proffer_test_postgres::Postgres;

/// More rows than the source and the sockets buffer, given the padding.
const ROWS: usize = 40_000;
const SELECT: &str = "SELECT region, id, version FROM t";

fn create_table(postgres: &Postgres) {
    postgres.run("CREATE TABLE t (region text, id int, version int, padding text, PRIMARY KEY (region, id))");
}

fn insert_rows(postgres: &Postgres) {
    let rows = format!("SELECT chr(97 + i % 3), i, 0, repeat(' ', 500) FROM generate_series(1, {ROWS}) i");
    postgres.run(&format!("INSERT INTO t {rows}"));
}

struct Reader {
    options: BTreeMap<String, String>,
    split: Option<Box<dyn Split>>,
    /// The version of each key.
    table: BTreeMap<String, i32>,
    records: usize,
    /// False to withhold commits.
    commits: bool,
    has_ended: bool,
}

impl Reader {
    fn open(postgres: &Postgres, mode: (&'static str, &str)) -> Reader {
        let mut options = postgres.option_pairs();
        options.extend([("table", "t".to_owned()), (mode.0, mode.1.to_owned())]);
        let mut reader = Reader {
            options: options
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value))
                .collect(),
            split: None,
            table: BTreeMap::new(),
            records: 0,
            commits: true,
            has_ended: false,
        };
        reader.reopen();
        reader
    }

    /// Drops the split, and opens another at its position.
    fn reopen(&mut self) {
        let position = self.split.as_ref().map(|split| split.position());
        self.open_at(position.as_deref(), false);
    }

    /// Starts a reload, as the engine does: without rows, and without commits.
    fn reload(&mut self, position: Option<&[u8]>) {
        self.table.clear();
        self.commits = false;
        self.open_at(position, true);
    }

    fn position(&self) -> Vec<u8> {
        self.split.as_ref().unwrap().position()
    }

    fn open_at(&mut self, position: Option<&[u8]>, is_reload: bool) {
        (self.split, self.has_ended) = (None, false);
        let fields = [
            ("region", DataType::Utf8),
            ("id", DataType::Int32),
            ("version", DataType::Int32),
            ("padding", DataType::Utf8),
            (DELETES, DataType::Boolean),
            ("\0before.region", DataType::Utf8),
            ("\0before.id", DataType::Int32),
        ];
        let fields = fields.map(|(name, data_type)| Field::new(name, data_type, true));
        let columns = Columns::new(&Arc::new(Schema::new(fields.to_vec())), &[0, 1, 2, 3, 4]);
        let context = SourceContext {
            index: 0,
            peers: 1,
            waker: Waker::none(),
        };
        let mut source = connect::open_source(&columns, &self.options, &context).unwrap();
        assert!(!is_reload || source.reload());
        let name = source.discover().unwrap().splits.remove(0);
        self.split = Some(source.open(&name, position).unwrap());
    }

    fn read_until(&mut self, is_done: impl Fn(&Reader) -> bool) {
        wait(|| {
            while !is_done(self) {
                match self.read() {
                    Ok(Progress::More) => {}
                    other => return (!is_done(self)).then(|| format!("{} records, {other:?}", self.records)),
                }
            }
            None
        });
    }

    fn read(&mut self) -> Result<Progress, connect::ConnectError> {
        let (split, mut result) = (self.split.as_mut().unwrap(), ReadResult::default());
        let progress = split.read(4_096, &mut result);
        if self.commits {
            split.committed(&split.position());
        }
        assert_eq!(result.rejected, []);
        // A truncation has one column.
        if let Some(last) = result.batches.iter().rposition(|batch| batch.num_columns() == 1) {
            result.batches.drain(..=last);
            self.table.clear();
        }
        for record in result
            .batches
            .iter()
            .flat_map(|batch| texts(&batch.project(&[0, 1, 2, 4]).unwrap()))
        {
            let [is_deletion, version, key] = record.rsplitn(3, ' ').collect::<Vec<_>>()[..] else {
                unreachable!()
            };
            self.records += 1;
            if is_deletion == "true" {
                self.table.remove(key);
            } else {
                let version = version.parse().unwrap();
                let previous = self.table.insert(key.to_owned(), version);
                assert!(
                    previous <= Some(version),
                    "{key} went back from {previous:?} to {version}"
                );
            }
        }
        self.has_ended = matches!(progress, Ok(Progress::End));
        progress
    }

    fn drain_and_compare(&mut self, postgres: &Postgres) {
        self.split.as_mut().unwrap().drain();
        self.read_until(|reader| reader.has_ended);
        let rows: Vec<_> = self
            .table
            .iter()
            .map(|(key, version)| format!("{key} {version}"))
            .collect();
        assert!(
            rows == query(postgres, SELECT),
            "{} rows differ from the table",
            rows.len()
        );
    }

    fn has_caught_up(&self) -> bool {
        self.split.as_ref().unwrap().has_caught_up()
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn an_interrupted_load_continues_after_its_last_key_and_misses_no_change() {
    let Some(mut postgres) = Postgres::start() else { return };
    create_table(&postgres);
    insert_rows(&postgres);
    let mut reader = Reader::open(&postgres, ("slot", "t"));
    for round in 1..=3 {
        let records = reader.records;
        reader.read_until(|reader| reader.records >= records + 2_000);
        assert!(!reader.has_caught_up());
        // The changes concern both loaded and pending keys, and move rows between them.
        for statement in [
            "UPDATE t SET version = version + 1 WHERE id % 1000 = 1",
            "UPDATE t SET version = version + 1 WHERE id % 1000 = 1",
            &format!("DELETE FROM t WHERE id % 1000 = 10 + {round}"),
            &format!("UPDATE t SET region = translate(region, 'abc', 'zyA') WHERE id % 1000 = 20 + {round}"),
        ] {
            postgres.run(statement);
        }
        match round {
            3 => postgres.restart(),
            _ => reader.reopen(),
        }
    }
    reader.drain_and_compare(&postgres);
    assert!(reader.records < ROWS + 1_000, "{} records", reader.records);
    assert_eq!(postgres.run("SELECT slot_name FROM pg_replication_slots"), "t\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn each_change_of_an_interrupted_transaction_is_read_once() {
    let Some(mut postgres) = Postgres::start() else { return };
    create_table(&postgres);
    let mut reader = Reader::open(&postgres, ("slot", "t"));
    reader.read_until(Reader::has_caught_up);
    insert_rows(&postgres);
    reader.read_until(|reader| reader.records > 0);
    reader.reopen();
    reader.read_until(|reader| reader.records > 5_000);
    postgres.restart();
    postgres.run("UPDATE t SET version = 1 WHERE id <= 10");
    reader.drain_and_compare(&postgres);
    assert_eq!(reader.records, ROWS + 10);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn an_interrupted_bounded_read_returns_each_row_once() {
    let Some(postgres) = Postgres::start() else { return };
    create_table(&postgres);
    postgres.run("INSERT INTO t SELECT chr(97 + i % 3), i, 0 FROM generate_series(1, 6000) i");
    let mut reader = Reader::open(&postgres, ("bounded", "true"));
    reader.read_until(|reader| reader.records > 0);
    reader.reopen();
    reader.drain_and_compare(&postgres);
    assert_eq!(reader.records, 6_000);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn an_interrupted_reload_starts_again_and_an_abandoned_one_leaves_the_slot_usable() {
    let Some(mut postgres) = Postgres::start() else { return };
    create_table(&postgres);
    let mut reader = Reader::open(&postgres, ("slot", "t"));
    reader.read_until(Reader::has_caught_up);
    let position = reader.position();
    insert_rows(&postgres);
    reader.reload(Some(&position));
    reader.read_until(|reader| reader.records > 0);
    assert!(!reader.has_caught_up());
    postgres.run("DELETE FROM t WHERE id < 100");
    postgres.restart();
    reader.read_until(Reader::has_caught_up);
    reader.drain_and_compare(&postgres);

    reader.table.clear();
    reader.commits = true;
    reader.open_at(Some(&position), false);
    reader.drain_and_compare(&postgres);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_reload_creates_its_slot_after_the_commit_or_else_loads_again() {
    let Some(postgres) = Postgres::start() else { return };
    create_table(&postgres);
    postgres.run("INSERT INTO t VALUES ('a', 1, 0), ('a', 2, 0), ('a', 3, 0)");
    let permanent = "SELECT count(*) FROM pg_replication_slots WHERE NOT temporary";
    let mut reader = Reader::open(&postgres, ("slot", "t"));
    // After the first load, the update is two records, and another load is three.
    for (crashes, records) in [(false, 5), (true, 6)] {
        reader.records = 0;
        reader.reload(None);
        reader.read_until(Reader::has_caught_up);
        assert_eq!(postgres.run(permanent), "0\n");
        postgres.run("UPDATE t SET id = id + 10 WHERE id % 2 = 0");
        if crashes {
            reader.reopen();
        }
        reader.commits = true;
        reader.drain_and_compare(&postgres);
        assert_eq!((reader.records, postgres.run(permanent)), (records, "1\n".to_owned()));
        postgres.run("SELECT pg_drop_replication_slot('t')");
    }
}

/// Opens a transaction for which the creation of a slot waits. It ends when the input of the returned `psql` is closed.
fn block_slot_creation(postgres: &Postgres) -> Child {
    let mut blocker = postgres.psql().stdin(Stdio::piped()).spawn().unwrap();
    let begin = b"BEGIN; DO 'BEGIN PERFORM txid_current(); END';\n";
    blocker.stdin.as_mut().unwrap().write_all(begin).unwrap();
    let is_open = "state = 'idle in transaction' AND backend_xid IS NOT NULL";
    wait_for_sql(
        postgres,
        &format!("SELECT count(*) = 1 FROM pg_stat_activity WHERE {is_open}"),
    );
    blocker
}

/// The ids of the server processes that wait for a transaction.
fn slot_creators(postgres: &Postgres) -> Vec<String> {
    query(
        postgres,
        "SELECT pid FROM pg_locks WHERE locktype = 'transactionid' AND NOT granted",
    )
}

#[test]
#[ignore = "run by .ci/run databases"]
fn restarts_during_a_delayed_reload_leave_no_slots() {
    let Some(postgres) = Postgres::start() else { return };
    let mut job = follow(&postgres);
    let mut blocker = block_slot_creation(&postgres);
    job.reload();
    for _ in 0..3 {
        wait(|| {
            slot_creators(&postgres)
                .is_empty()
                .then(|| "no slot is being created".to_owned())
        });
        job.kill();
        wait_for_sql(
            &postgres,
            "SELECT count(*) = 0 FROM pg_replication_slots WHERE temporary",
        );
        job.restart(2);
    }

    assert!(blocker.wait().unwrap().success());
    postgres.run("INSERT INTO t VALUES (2, 'b', 0)");
    job.wait_until_equal(&postgres, harness::SELECT);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_restart_during_the_creation_of_the_slot_needs_no_reload() {
    let Some(postgres) = Postgres::start() else { return };
    let slots = "FROM pg_replication_slots WHERE slot_name = 't'";
    // The server may or may not notice that the slot's creator has gone.
    for abandons_slot in [true, false] {
        create_table(&postgres);
        postgres.run("INSERT INTO t VALUES ('a', 1, 0)");
        let mut blocker = block_slot_creation(&postgres);
        let mut reader = Reader::open(&postgres, ("slot", "t"));
        reader.read_until(|_| !slot_creators(&postgres).is_empty());

        // The former connection stays open, as that of a failed host does.
        let (position, mut former) = (reader.position(), reader.split.take());
        reader.open_at(Some(&position), false);
        wait(|| match reader.read() {
            Err(error) if format!("{error:?}").contains("open transactions") => None,
            other => Some(format!("{other:?}")),
        });
        if abandons_slot {
            let creator = slot_creators(&postgres).remove(0);
            drop(former.take());
            wait_for_sql(
                &postgres,
                &format!("SELECT count(*) = 0 {slots} AND active_pid = {creator}"),
            );
        }
        // This closes the input of `psql`.
        assert!(blocker.wait().unwrap().success());
        if former.is_some() {
            wait_for_sql(&postgres, &format!("SELECT confirmed_flush_lsn IS NOT NULL {slots}"));
        }
        drop(former);

        reader.read_until(Reader::has_caught_up);
        postgres.run("INSERT INTO t VALUES ('a', 2, 0)");
        reader.drain_and_compare(&postgres);
        drop(reader);
        reset(&postgres);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_position_of_version_1_is_resumed_and_reloaded() {
    let Some(postgres) = Postgres::start() else { return };
    create_table(&postgres);
    let mut reader = Reader::open(&postgres, ("slot", "t"));
    reader.read_until(Reader::has_caught_up);
    let mut position: serde_json::Value = serde_json::from_slice(&reader.position()).unwrap();
    let keep = |object: &mut serde_json::Value, fields: &[&str]| {
        object
            .as_object_mut()
            .unwrap()
            .retain(|field, _| fields.contains(&field.as_str()));
    };
    keep(&mut position, &["lsn", "changes", "load", "definition"]);
    keep(
        &mut position["definition"],
        &["table", "file", "key", "columns", "publication"],
    );
    position["version"] = 1.into();
    let position = position.to_string().into_bytes();
    postgres.run("INSERT INTO t VALUES ('a', 1, 0)");
    reader.open_at(Some(&position), false);
    reader.drain_and_compare(&postgres);
    assert_eq!(reader.records, 1);

    wait_for_sql(&postgres, NO_READERS);
    postgres.run("SELECT pg_replication_slot_advance('t', pg_current_wal_lsn())");
    reader.reload(Some(&position));
    reader.drain_and_compare(&postgres);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn only_committed_positions_are_confirmed_and_others_do_not_block_a_shutdown() {
    let Some(postgres) = Postgres::start() else { return };
    create_table(&postgres);
    let mut reader = Reader::open(&postgres, ("slot", "t"));
    reader.read_until(Reader::has_caught_up);
    reader.commits = false;
    let mut insert = |id: usize| {
        postgres.run(&format!("INSERT INTO t VALUES ('a', {id}, 0)"));
        let lsn = postgres.run("SELECT pg_current_wal_flush_lsn()").trim().to_owned();
        reader.read_until(|reader| reader.records == id);
        (lsn, reader.position())
    };
    let ((first, _), (second, position), (third, _)) = (insert(1), insert(2), insert(3));
    wait_for_sql(
        &postgres,
        &format!("SELECT write_lsn >= '{third}' FROM pg_stat_replication"),
    );
    let is_confirmed = |lsn: &str| format!("SELECT confirmed_flush_lsn >= '{lsn}' FROM pg_replication_slots");
    assert_eq!(postgres.run(&is_confirmed(&first)), "f\n");
    reader.split.as_mut().unwrap().committed(&position);
    wait_for_sql(&postgres, &is_confirmed(&second));
    assert_eq!(postgres.run(&is_confirmed(&third)), "f\n");

    let pid_file = format!("{}/postmaster.pid", postgres.run("SHOW data_directory").trim());
    let pid = std::fs::read_to_string(&pid_file)
        .unwrap()
        .lines()
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let fast_shutdown = rustix::process::Signal::INT;
    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), fast_shutdown).unwrap();
    wait(|| {
        std::fs::exists(&pid_file)
            .unwrap()
            .then(|| format!("no shutdown: {:?}", reader.read()))
    });
}
