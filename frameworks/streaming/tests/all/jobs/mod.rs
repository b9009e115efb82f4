//! Fault injection tests with real worker processes and no cluster.

mod attempt;
mod bids;
mod bucket;
mod recovery;
mod relay;
mod secrecy;
mod upgrades;

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use proffer_stream_engine::key::mix;
use proffer_streaming::assignment::Ended;
use proffer_streaming::report::{Exit, Phase, Vertex};
use proffer_streaming::worker;
use rustix::process::Signal;

use crate::jobs::attempt::{BIDS_VARIABLE, Job};
use crate::jobs::bids::{Bids, bids, expected};
use crate::jobs::bucket::{Bucket, Moto};

#[test]
#[ignore = "no test: the workers of the other tests"]
fn worker_process() {
    let bids: Bids = serde_json::from_str(&std::env::var(BIDS_VARIABLE).unwrap()).unwrap();
    let exit = worker::run(worker::assignment().unwrap(), move || Ok::<_, String>(bids.graph()));
    std::process::exit(exit.code().into());
}

/// A seeded random number generator.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = mix(self.0.wrapping_add(0x9e37_79b9_7f4a_7c15));
        self.0 % sides
    }
}

/// Kills a random worker at a random time and restarts with a random number of workers, until the job finishes.
fn run_with_random_kills(seed: u64, rows: u64, rate: u64) -> u32 {
    let mut dice = Dice(seed);
    let mut job = Job::new(Some(rows), Some(rate));
    // Peers wait this long for a worker that was killed before it connected.
    job.tuning.connect_ms = 3_000;
    let (mut kills, mut grace_ms) = (0, 0);
    let mut committed = 0;
    loop {
        let workers = 1 + dice.roll(3) as usize;
        job.begin(workers);
        let at = Instant::now() + Duration::from_millis(20 + grace_ms + dice.roll(500));
        let victim = dice.roll(workers as u64) as usize;
        while Instant::now() < at && !job.has_ended(victim) {
            std::thread::sleep(Duration::from_millis(1));
        }
        if !job.has_ended(victim) {
            job.signal(victim, Signal::KILL);
            kills += 1;
        }
        let exits = job.exits();
        if job.current().ended == Some(Ended::Finished) {
            assert_eq!(job.rows(), expected(rows), "seed {seed} after {kills} kills");
            return kills;
        }
        // A busy machine needs longer to make progress.
        let before = std::mem::replace(&mut committed, job.current().epoch);
        grace_ms = if committed > before {
            grace_ms / 2
        } else {
            grace_ms + 100
        };
        for (worker, exit) in exits.into_iter().enumerate() {
            let is_expected = match exit {
                None => worker == victim,
                Some(exit) => matches!(exit, Exit::PeerLost | Exit::PeersMissing),
            };
            assert!(is_expected, "worker {worker}: {exit:?}\n{}", job.logs());
        }
    }
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn random_kills_and_rescaling_lose_and_duplicate_nothing() {
    let kills: u32 = (0..2).map(|seed| run_with_random_kills(seed, 60_000, 60_000)).sum();
    assert!(kills >= 2, "{kills} kills");
}

#[test]
#[ignore = "run by .ci/run long"]
fn a_hundred_kills_lose_and_double_nothing() {
    let (mut kills, mut seed) = (0, 100);
    while kills < 100 {
        kills += run_with_random_kills(seed, 200_000, 60_000);
        seed += 1;
    }
}

#[test]
fn snapshots_can_be_stored_in_s3() {
    let job = Job::new(None, Some(20_000));
    let bucket = Bucket::start(&job.runtime);
    check_bucket(job, bucket.environment(), || bucket.objects());
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn snapshots_can_be_stored_in_moto() {
    let Some(mut moto) = Moto::start() else { return };
    check_bucket(
        Job::new(None, Some(20_000)),
        bucket::environment(&moto.endpoint),
        || moto.objects(),
    );
}

/// Fails and resumes a job with snapshots in a bucket. `objects` lists the bucket.
fn check_bucket(mut job: Job, environment: Vec<(String, String)>, mut objects: impl FnMut() -> Vec<String>) {
    job.store = Some((bucket::PLACE.to_owned(), environment));
    job.begin(2);
    job.wait_for_output();
    job.signal(1, Signal::KILL);
    job.exits();
    let first = objects();
    // Beyond what the job can have read: windows close within 140 ms, or 14,000 bids.
    let end = bids(&job.rows()) + 40_000;
    (job.bids.rows, job.bids.rate) = (Some(end), None);
    job.begin(3);
    assert_eq!(job.exits(), [Some(Exit::Ended); 3], "{}", job.logs());
    assert_eq!(job.rows(), expected(end));
    assert!(
        first.iter().all(|object| object.starts_with("streams/bids/attempt-1/")),
        "{first:?}"
    );
    // The second attempt deleted the obsolete objects.
    let left = objects();
    assert!(
        !left.is_empty() && first.iter().any(|object| !left.contains(object)),
        "{first:?} {left:?}"
    );
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn the_others_end_when_one_is_killed_or_stopped() {
    let mut job = Job::new(None, Some(10_000));
    for signal in [Signal::KILL, Signal::STOP] {
        for victim in [0, 2] {
            job.begin(3);
            job.wait_for_output();
            job.signal(victim, signal);
            for other in (0..3).filter(|other| *other != victim) {
                assert_eq!(job.exit(other), Some(Exit::PeerLost), "{}", job.logs());
            }
            if signal == Signal::STOP {
                job.signal(victim, Signal::CONT);
                assert_eq!(job.exit(victim), Some(Exit::PeerLost), "{}", job.logs());
            }
        }
    }
}

#[test]
fn an_attempt_that_was_replaced_commits_nothing_more() {
    let mut job = Job::new(None, Some(10_000));
    job.begin(2);
    job.wait_for_output();
    job.attempt += 1;
    let (taken, _) = job.take_over();
    job.attempt -= 1;
    assert_eq!(job.exit(0), Some(Exit::Fenced), "{}", job.logs());
    assert_eq!(job.exit(1), Some(Exit::PeerLost), "{}", job.logs());
    assert_eq!(job.current(), taken);
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_job_goes_on_while_no_master_answers_and_commits_later() {
    let mut job = Job::new(None, Some(10_000));
    job.begin(2);
    job.wait_for_output();
    job.master.lose_state_answer();
    job.wait_for_output();
    job.master.follow(None);
    let read = |job: &Job| job.status(0).unwrap().vertices[0].rows_in;
    let (before, committed) = (read(&job), job.status(0).unwrap().committed);
    job.wait("trouble with the masters", |job| {
        let troubles = job.status(0).unwrap().troubles;
        troubles.iter().any(|trouble| trouble.place == "masters")
    });
    assert!(read(&job) > before);
    // A commit that was in flight when the masters stopped may have succeeded.
    assert!(job.status(0).unwrap().committed <= committed + 1);
    job.master.lead();
    job.wait_for_output();
    job.wait("an end of the trouble", |job| {
        job.status(0).unwrap().troubles.is_empty()
    });
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_savepoint_is_retained_and_a_stopped_job_resumes_from_it() {
    let mut job = Job::new(None, Some(20_000));
    job.begin(2);
    job.wait_for_output();
    let first = job.savepoint();
    // A concurrent write to the entry does not disturb the job if the attempt stays the same.
    job.take_over();
    job.wait_for_output();
    let second = job.savepoint();
    assert!(second.epoch > first.epoch);
    job.tell("/v1/stop", r#"{"mode": "savepoint"}"#);
    assert_eq!(job.exits(), [Some(Exit::Ended); 2], "{}", job.logs());
    let current = job.current();
    assert_eq!(current.ended, Some(Ended::Savepoint));
    assert_eq!(current.savepoints[..2], [first.clone(), second]);
    assert_eq!(current.savepoints[2].manifest, current.manifest.unwrap());
    assert!(job.objects().contains(&first.manifest));
    // Beyond what the job can have read: windows close within 140 ms, or 14,000 bids.
    let end = bids(&job.rows()) + 40_000;
    (job.bids.rows, job.bids.rate) = (Some(end), None);
    job.begin(3);
    assert_eq!(job.exits(), [Some(Exit::Ended); 3], "{}", job.logs());
    assert_eq!(job.rows(), expected(end));
    assert_eq!(job.current().savepoints.len(), 3);
}

#[test]
fn a_drained_job_shows_what_it_has_read() {
    let mut job = Job::new(None, Some(20_000));
    job.begin(2);
    job.wait_for_output();
    job.tell("/v1/stop", r#"{"mode": "drain"}"#);
    assert_eq!(job.exits(), [Some(Exit::Ended); 2], "{}", job.logs());
    assert_eq!(
        (job.current().ended, job.current().epoch),
        (Some(Ended::Finished), u64::MAX)
    );
    // The generator's splits end within a tick of each other, so windows that end 20 ms earlier are complete. There are
    // 100 bids per millisecond.
    let rows = job.rows();
    let read = bids(&rows);
    let is_whole = |row: &String| row.split(' ').nth(1).unwrap().parse::<u64>().unwrap() + 120 < read / 100;
    let whole = |rows: Vec<String>| rows.into_iter().filter(is_whole).collect::<Vec<_>>();
    assert!(rows.iter().any(is_whole) && !rows.iter().all(is_whole), "{read} bids");
    assert_eq!(whole(rows), whole(expected(read)));
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_restoring_worker_misses_no_command() {
    for (mode, ended) in [("drain", Ended::Finished), ("savepoint", Ended::Savepoint)] {
        let mut job = Job::new(None, Some(20_000));
        job.begin(2);
        job.wait_for_output();
        job.signal(0, Signal::KILL);
        job.exits();
        job.stores_apart = true;
        job.show_store(0);
        job.begin(2);
        job.wait("worker 0 to run", |job| {
            job.status(0).is_some_and(|status| !status.vertices.is_empty())
        });
        job.tell("/v1/stop", &format!(r#"{{"mode": "{mode}"}}"#));
        assert_eq!(job.status(1).unwrap().phase, Phase::Starting);
        job.show_store(1);
        assert_eq!(job.exits(), [Some(Exit::Ended); 2], "{}", job.logs());
        assert_eq!(job.current().ended, Some(ended));
    }
}

#[test]
fn reads_are_open_and_commands_need_the_token() {
    let mut job = Job::new(None, Some(10_000));
    job.begin(2);
    job.wait_for_output();
    job.wait("a snapshot in the status", |job| {
        job.status(0).unwrap().snapshot.is_some()
    });
    let status = job.status(0).unwrap();
    assert_eq!((status.phase, status.workers, status.alive), (Phase::Running, 2, 2));
    let edges = |vertex: &Vertex| format!("{} > {}", vertex.inputs.join(","), vertex.name);
    let edges: Vec<_> = status.vertices.iter().map(edges).collect();
    assert_eq!(
        edges,
        [
            " > bid",
            "bid > window/combined",
            "window/combined > window",
            "window > files"
        ]
    );
    assert!(status.vertices[0].rows_in > 0 && status.snapshot.unwrap().bytes > 0);
    // Two idle workers of a debug build, with their test harness.
    let limit = job.mapped_file_bytes() + (40 << 20);
    assert!(
        (1..limit).contains(&status.memory_bytes),
        "{} bytes",
        status.memory_bytes
    );
    let (code, metrics) = job.ask(0, "GET", "/metrics", "", "").unwrap();
    assert_eq!(code, 200);
    assert!(
        metrics.contains("proffer_stream_rows_in_total{job=\"bids\",vertex=\"bid\"} "),
        "{metrics}"
    );

    let refused = [
        (0, "POST", "/v1/stop", "", r#"{"mode": "now"}"#, 401),
        (0, "POST", "/v1/stop", "3f5c1e", r#"{"mode": "now"}"#, 401),
        (0, "POST", "/v1/stop", "3f5c1d", r#"{"mode": "never"}"#, 400),
        (0, "POST", "/v1/stop", "3f5c1d", &"x".repeat(100_000), 400),
        (1, "POST", "/v1/savepoint", "3f5c1d", "", 409),
        (0, "DELETE", "/v1/status", "", "", 405),
        (0, "GET", "/", "", "", 404),
    ];
    for (worker, method, path, token, body, expected) in refused {
        let answered = job.ask(worker, method, path, token, body);
        // An oversized body may reset the connection before the response is read.
        let code = answered.as_ref().map_or(expected, |(code, _)| *code);
        assert_eq!(code, expected, "{method} {path}: {answered:?}");
    }
    for garbage in [
        &b"prffrst\x05\xff\xff"[..],
        b"prffrst\x01\x00\x40",
        b"\x16\x03\x01\x02\x00\x01",
        b"GET /\xff \0\r\n\r\n",
    ] {
        let mut stream = job.connect(0).unwrap();
        stream.write_all(garbage).unwrap();
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let _ = stream.read_to_end(&mut Vec::new());
    }
    job.tell("/v1/stop", r#"{"mode": "now"}"#);
    assert_eq!(job.exits(), [Some(Exit::Ended); 2], "{}", job.logs());
    assert_eq!(job.current().ended, None);
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_job_that_hangs_is_given_up() {
    let mut job = Job::new(None, Some(10_000));
    job.tuning.stall_ms = 3_000;
    job.begin(2);
    job.wait_for_output();
    std::fs::write(job.bids.out.join("hang"), "").unwrap();
    let exits = job.exits();
    assert!(exits.contains(&Some(Exit::Stalled)), "{exits:?}\n{}", job.logs());
    let words = job.worker_error().unwrap();
    assert!(words.text.contains("has been blocked"), "{}", words.text);
}

#[test]
fn a_script_is_a_job() {
    const ROWS: u64 = 250_000;
    let mut job = Job::new(None, None);
    let out = job.bids.out.clone();
    job.sql = Some(bids::sql(ROWS, &out));
    job.begin(2);
    assert_eq!(job.exits(), [Some(Exit::Ended); 2], "{}", job.logs());
    assert_eq!(bids::csv_rows(&out), bids::expected_by(1_000, ROWS));
    let totals = job.current().totals;
    assert_eq!((&*totals[0].name, totals[0].rows_in), ("bid", ROWS));
    job.sql = Some("SELECT 1 FROM".to_owned());
    job.begin(2);
    assert_eq!(job.exits(), [Some(Exit::Program); 2], "{}", job.logs());
    assert!(
        job.worker_error().unwrap().text.contains("line 1"),
        "{:?}",
        job.worker_error()
    );
}

#[test]
fn a_failed_job_reports_its_error() {
    let mut job = Job::new(None, Some(10_000));
    std::fs::write(&job.bids.out, "not a directory").unwrap();
    job.begin(1);
    assert_eq!(job.exits(), [Some(Exit::Fault)], "{}", job.logs());
    let words = job.worker_error().unwrap();
    assert_eq!((words.attempt, words.worker, words.code), (1, 0, Exit::Fault.code()));
    assert!(words.text.contains("files: cannot make a directory"), "{}", words.text);
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn an_unshared_store_fails_the_job_before_the_first_commit() {
    let mut job = Job::new(None, Some(10_000));
    job.stores_apart = true;
    job.begin(2);
    assert_eq!(job.exit(0), Some(Exit::Usage), "{}", job.logs());
    let words = job.worker_error().unwrap().text;
    assert!(words.contains("is not on shared storage"), "{words}");
    assert_eq!((job.current().epoch, job.current().manifest), (0, None));

    // A single worker cannot detect an unshared store, but a store in its sandbox would be deleted with it.
    let sandbox = tempfile::tempdir().unwrap();
    let sandbox = sandbox.path().display().to_string();
    job.store = Some((format!("{sandbox}/x"), vec![("MESOS_SANDBOX".to_owned(), sandbox)]));
    job.stores_apart = false;
    job.begin(1);
    assert_eq!(job.exit(0), Some(Exit::Usage), "{}", job.logs());
    let words = job.worker_error().unwrap().text;
    assert!(words.contains("would be deleted with the task"), "{words}");
}
