//! Tests of the word count as a standalone program: it runs locally, prints how to submit it, and acts as its own
//! workers.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use proffer_sdk::state::{Outcome, State};
use proffer_sdk::testing::FakeMaster;
use proffer_stream_engine::key::mix;
use proffer_streaming::assignment::{
    ASSIGNMENT_VARIABLE, Assignment, CommitEntry, Ended, Program, Tuning, snapshot_key,
};

use crate::harness::{lines, until};

/// Returns the path of the example, which cargo builds with the tests.
fn program() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let program = test.parent().unwrap().parent().unwrap().join("examples/words");
    assert!(
        program.is_file(),
        "`cargo test --workspace --no-run` builds {}",
        program.display()
    );
    program
}

/// Writes the input files and returns the expected output.
fn texts(directory: &Path) -> Vec<String> {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for file in 0..4 {
        let mut text = String::new();
        for n in 0..3_000 {
            let hash = mix(n * 4 + file);
            // Skew the distribution, as in real text.
            let word = ["the", "of", "ärger", "stream", "7", "x"][(hash % 6).min((hash >> 8) & 7) as usize];
            *counts.entry(word).or_default() += 1;
            text += &if (hash >> 16) & 1 == 0 {
                word.to_uppercase()
            } else {
                word.to_owned()
            };
            text += [" ", ", ", "\n", " -- ", ".\n\n"][(hash >> 24) as usize % 5];
        }
        fs::write(directory.join(format!("{file}.txt")), text).unwrap();
    }
    let line = |(word, times): (&&str, &u64)| format!(r#"{{"word":"{word}","times":{times}}}"#);
    let mut lines: Vec<String> = counts.iter().map(line).collect();
    lines.sort();
    lines
}

fn said(output: Output) -> (Option<i32>, String) {
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[test]
fn a_program_runs_its_job_or_says_how_it_is_run() {
    let dir = tempfile::tempdir().unwrap();
    let expected = texts(dir.path());
    let (texts, counts) = (dir.path().join("*.txt"), dir.path().join("counts"));
    let run = |more: &[&str]| {
        said(
            Command::new(program())
                .args([&texts, &counts])
                .args(more)
                .output()
                .unwrap(),
        )
    };

    let (code, text) = run(&[]);
    let command = serde_json::json!([program(), texts, counts]);
    assert_eq!(code, Some(0));
    assert!(
        text.ends_with(&format!("\nname: \"words\"\nprogram: {command}\n")),
        "{text}"
    );
    assert!(!counts.exists());

    assert_eq!(run(&["--local=2"]), (Some(0), String::new()));
    assert_eq!(lines(&counts), expected);

    let wrong = Command::new(program())
        .args(["texts", "counts", "--local"])
        .output()
        .unwrap();
    let (code, text) = said(wrong);
    assert_eq!(code, Some(65), "{text}");
    assert!(text.starts_with("words: lines: "), "{text}");
}

/// Worker processes. If a test fails, they are killed and their logs are printed.
struct Workers(Vec<(Child, PathBuf)>);

impl Drop for Workers {
    fn drop(&mut self) {
        for (worker, log) in &mut self.0 {
            let _ = worker.kill();
            let _ = worker.wait();
            if std::thread::panicking() {
                eprintln!(
                    "--- {}\n{}",
                    log.display(),
                    fs::read_to_string(&*log).unwrap_or_default()
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_program_is_the_workers_of_its_job() {
    let dir = tempfile::tempdir().unwrap();
    let expected = texts(dir.path());
    let (texts, counts) = (dir.path().join("*.txt"), dir.path().join("counts"));
    let master = FakeMaster::start().await;
    let state = State::of(master.masters(), "streaming");
    // Write the entry that a scheduler writes before it launches an attempt.
    let begin = CommitEntry {
        attempt: 1,
        ..CommitEntry::default()
    };
    let entry = state
        .compare_and_set(snapshot_key("words"), 0, serde_json::to_vec(&begin).unwrap())
        .await;
    let Outcome::Done { version } = entry.unwrap() else {
        panic!("there is an entry already");
    };
    let ports: Vec<_> = (0..2).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let peers: Vec<_> = ports
        .iter()
        .map(|port| port.local_addr().unwrap().to_string())
        .collect();
    drop(ports);
    let worker = |index| {
        let assignment = Assignment {
            job: "words".to_owned(),
            attempt: 1,
            index,
            peers: peers.clone(),
            token: "3f5c1d".to_owned(),
            program: Program::Own,
            epoch_ms: 50,
            store: dir.path().join("store").display().to_string(),
            masters: master.address().to_string(),
            namespace: "streaming".to_owned(),
            begin: begin.clone(),
            version,
            tuning: Tuning::default(),
        };
        let log = dir.path().join(format!("log-{index}"));
        let process = Command::new(program())
            .args([&texts, &counts])
            .env(ASSIGNMENT_VARIABLE, serde_json::to_string(&assignment).unwrap())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).unwrap())
            .spawn();
        (process.unwrap(), log)
    };
    let mut workers = Workers((0..2).map(worker).collect());
    for (worker, _) in &mut workers.0 {
        until("the workers have ended", || worker.try_wait().unwrap().is_some());
        assert_eq!(worker.wait().unwrap().code(), Some(0));
    }
    assert_eq!(lines(&counts), expected);
    let entry = state.get(snapshot_key("words")).await.unwrap().unwrap();
    let current: CommitEntry = serde_json::from_slice(&entry.value).unwrap();
    assert_eq!(current.ended, Some(Ended::Finished));
}
