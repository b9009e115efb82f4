//! Updates of jobs that read files, and write a changelog to files.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use proffer_stream_engine::state::store::Store;
use proffer_stream_engine::update::{PROGRESS_PREFIX, Script};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::job::Job;
use crate::restarts::Dice;
use crate::sql_run::run;

/// A table in files of Debezium records, and the directory of the sinks.
struct Files {
    root: TempDir,
}

impl Files {
    fn new() -> Files {
        let root = TempDir::new().unwrap();
        fs::create_dir(root.path().join("t")).unwrap();
        Files { root }
    }

    /// Appends random changes to the table.
    fn write(&self, dice: &mut Dice) {
        let record = |_| {
            let row = json!({"id": dice.roll(40), "k": dice.roll(5), "m": dice.roll(90), "n": dice.roll(9)});
            match dice.roll(4) {
                0 => format!("{}\n", json!({"op": "d", "before": row})),
                _ => format!("{}\n", json!({"op": "c", "after": row})),
            }
        };
        let path = self.root.path().join("t/changes.json");
        let file = fs::OpenOptions::new().create(true).append(true).open(path);
        let records: String = (0..30).map(record).collect();
        std::io::Write::write_all(&mut file.unwrap(), records.as_bytes()).unwrap();
    }

    fn table(&self, options: &str) -> String {
        format!(
            "CREATE TABLE t (id BIGINT PRIMARY KEY, k BIGINT, m BIGINT, n BIGINT)
             WITH (connector = 'files', path = '{}/t/*.json', format = 'debezium' {options});",
            self.root.path().display()
        )
    }

    fn script(&self, queries: &[(&str, &str)]) -> String {
        let root = self.root.path().display();
        let sinks = queries.iter().map(|(sink, query)| {
            format!(
                "CREATE SINK {sink} WITH (connector = 'files', path = '{root}/{sink}', format = 'json', operation = 'op')
                 AS SELECT CAST(a AS BIGINT) AS a, CAST(b AS BIGINT) AS b FROM ({query}) AS q (a, b);"
            )
        });
        self.table("") + &sinks.collect::<String>()
    }

    /// Waits until a sink's changelog adds up to the result of the query on the whole input.
    #[track_caller]
    fn check(&self, job: &mut Job, sink: &str, query: &str) {
        let batch = format!(
            "{} CREATE SINK o WITH (connector = 'blackhole') AS {query}",
            self.table(", bounded = 'true'")
        );
        let mut expected: BTreeMap<String, i64> = BTreeMap::new();
        for row in run(&batch, 1).remove("o").unwrap() {
            *expected.entry(row).or_default() += 1;
        }
        job.wait_for(&(query, expected), || (query, net_rows(&self.root.path().join(sink))));
    }
}

pub(super) fn net_rows(directory: &Path) -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();
    let files = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    for file in
        files.filter(|file| file.is_file() && !file.file_name().unwrap().to_str().unwrap().starts_with(['.', '_']))
    {
        for line in fs::read_to_string(file).unwrap().lines() {
            let row: Value = serde_json::from_str(line).unwrap();
            let is_insertion = row["op"] == "insert" || row["op"] == "update_after";
            let text = format!("{} {}", row["a"], row["b"]).replace("null", "NULL");
            *counts.entry(text).or_default() += if is_insertion { 1 } else { -1 };
        }
    }
    counts.retain(|_, count| *count != 0);
    counts
}

const QUERIES: [&str; 10] = [
    "SELECT id, m + n + k FROM t",
    "SELECT id, n FROM t WHERE n > 3",
    "SELECT k, SUM(n) FROM t GROUP BY k",
    "SELECT k, SUM(m) FROM t GROUP BY k",
    "SELECT COUNT(*), MAX(m) FROM t",
    "SELECT DISTINCT k, n FROM t",
    "SELECT x.id, y.m FROM t x LEFT JOIN t y ON x.n = y.id",
    "SELECT k, id FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY m, id) AS r FROM t) WHERE r <= 2",
    "SELECT k, n FROM t UNION ALL SELECT n, m FROM t WHERE k = 1",
    "SELECT id, k FROM t WHERE n IN (SELECT k FROM t WHERE m > 50)",
];

#[test]
#[ignore = "run by .ci/run engine"]
fn changelogs_converge_through_random_updates_kills_and_rescales() {
    let (files, mut job, mut dice) = (Files::new(), Job::new(), Dice(3));
    // A query can need a column that is not stored. The files are complete, so reading them again loses nothing.
    job.resume.allow_state_loss = true;
    let mut queries = [("o", QUERIES[0]), ("p", QUERIES[2])];
    files.write(&mut dice);
    for round in 0..24 {
        queries[round % 2].1 = QUERIES[dice.roll(QUERIES.len() as u64) as usize];
        job.start(&files.script(&queries), 1 + round % 3);
        if round % 4 == 3 {
            job.start(&files.script(&queries), 2);
        }
        files.write(&mut dice);
        queries
            .iter()
            .for_each(|(sink, query)| files.check(&mut job, sink, query));
    }
}

/// Removes the descriptor from the newest snapshot, which is then like one of release 0.1.2.
pub(super) fn remove_descriptor(job: &Job) {
    let store = Store::open(job.store.path().to_str().unwrap()).unwrap();
    let marker = job.store.path().join("job.current");
    let (mut manifest, version) = store.read_versioned(&fs::read_to_string(&marker).unwrap()).unwrap();
    let parts = manifest.parts.len();
    manifest.parts.retain(|part| part.participant != "/descriptor");
    assert_eq!(manifest.parts.len(), parts - 1);
    fs::write(marker, store.write_versioned(&manifest, version).unwrap()).unwrap();
}

#[test]
#[ignore = "run by .ci/run engine"]
fn removing_and_adding_queries_affects_no_other_query() {
    for has_descriptor in [true, false] {
        let (files, mut job, mut dice) = (Files::new(), Job::new(), Dice(1));
        let (copy, sums, added) = (
            ("copy", "SELECT id, m FROM t"),
            ("sums", QUERIES[2]),
            ("added", QUERIES[5]),
        );
        let mut previous = None;
        for queries in [&[copy, sums][..], &[sums], &[added, sums]] {
            job.kill();
            if let Some(previous) = previous.replace(files.script(queries)).filter(|_| !has_descriptor) {
                remove_descriptor(&job);
                job.resume.previous = Some(Script::new(previous, false));
            }
            job.start(&files.script(queries), 2);
            files.write(&mut dice);
            queries
                .iter()
                .for_each(|(sink, query)| files.check(&mut job, sink, query));
        }
        let problems = job.handle.problems();
        assert!(
            problems
                .iter()
                .all(|(place, _)| *place == format!("{PROGRESS_PREFIX}t.latest")),
            "{problems:?}"
        );
        assert!(
            problems[0].1.as_ref().unwrap().starts_with("rebuilding: "),
            "{problems:?}"
        );
        assert_eq!(problems.last().unwrap().1, None);
    }
}

#[test]
fn a_refused_script_leaves_the_snapshot_to_the_old_one_and_consent_accepts_it() {
    let (files, mut job, mut dice) = (Files::new(), Job::new(), Dice(2));
    let [old, new] = [QUERIES[2], QUERIES[3]].map(|query| files.script(&[("o", query)]));
    files.write(&mut dice);
    job.start(&old, 1);
    files.check(&mut job, "o", QUERIES[2]);
    let refusal = job.refusal(&new);
    assert!(
        refusal.contains("column `m` was not stored") && refusal.ends_with("--allow-state-loss"),
        "{refusal}"
    );
    job.start(&old, 1);
    files.write(&mut dice);
    files.check(&mut job, "o", QUERIES[2]);
    job.resume.allow_state_loss = true;
    job.start(&new, 1);
    files.check(&mut job, "o", QUERIES[3]);
}

/// A scheduler that was restored from a backup can name the wrong script.
#[test]
fn a_previous_script_counts_only_if_it_wrote_the_snapshot() {
    let (files, mut job, mut dice) = (Files::new(), Job::new(), Dice(4));
    let queries = ["SELECT id, n FROM t WHERE n > 6", QUERIES[1]];
    let [outdated, latest] = queries.map(|query| files.script(&[("o", query)]));
    job.resume.omit_script = true;
    files.write(&mut dice);
    job.start(&latest, 1);
    files.check(&mut job, "o", queries[1]);

    job.resume.previous = Some(Script::new(outdated.clone(), false));
    let refusal = job.refusal(&outdated);
    assert!(refusal.contains("written by another script"), "{refusal}");
    // Consent changes nothing here. A rebuild would insert the rows with n from 4 to 6 a second time.
    job.resume.allow_state_loss = true;
    job.start(&latest, 1);
    files.write(&mut dice);
    files.check(&mut job, "o", queries[1]);

    job.resume.allow_state_loss = false;
    job.resume.previous = Some(Script::new(latest, false));
    job.start(&outdated, 1);
    files.check(&mut job, "o", queries[0]);
}

#[test]
fn a_reloaded_lookup_table_loses_its_old_rows_and_the_stream_keeps_its_state() {
    let (files, mut job) = (Files::new(), Job::new());
    let root = files.root.path();
    let script = |sum: &str| {
        format!(
            "CREATE SOURCE s (k BIGINT) WITH (connector = 'files', path = '{0}/t/*.csv', format = 'csv');
             CREATE TABLE prices (k BIGINT PRIMARY KEY, tax BIGINT, price BIGINT)
             WITH (connector = 'files', path = '{0}/prices.csv', format = 'csv', bounded = 'true');
             CREATE VIEW v AS SELECT s.k, p.tax, p.price FROM s JOIN prices p ON s.k = p.k;
             CREATE SINK o WITH (connector = 'files', path = '{0}/o', format = 'json', operation = 'op')
             AS SELECT k AS a, SUM(price) AS b FROM v GROUP BY k; {sum}",
            root.display()
        )
    };
    let mut number = 0;
    let mut buy = |job: &mut Job, expected: &[&str]| {
        number += 1;
        fs::write(root.join(format!("t/{number}.csv")), "1\n2\n").unwrap();
        job.wait_for(&expected.iter().map(|row| (row.to_string(), 1)).collect(), || {
            net_rows(&root.join("o"))
        });
    };
    fs::write(root.join("prices.csv"), "1,5,10\n2,7,20\n").unwrap();
    job.start(
        &script("CREATE SINK p WITH (connector = 'blackhole') AS SELECT tax FROM v"),
        2,
    );
    buy(&mut job, &["1 10", "2 20"]);
    job.start(&script(""), 3);
    buy(&mut job, &["1 20", "2 40"]);
    job.kill();
    fs::write(root.join("prices.csv"), "1,5,100\n").unwrap();
    job.resume.reloads.insert("prices".to_owned(), 1);
    job.start(&script(""), 2);
    buy(&mut job, &["1 120", "2 40"]);
    job.kill();
    // The request has been served.
    fs::write(root.join("prices.csv"), "1,5,900\n").unwrap();
    job.start(&script(""), 2);
    buy(&mut job, &["1 220", "2 40"]);
}
