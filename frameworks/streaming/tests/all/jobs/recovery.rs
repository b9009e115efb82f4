//! Jobs whose masters were restored from a backup, and snapshots that are slow to read.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use proffer_stream_engine::state::manifest::Manifest;
use proffer_stream_engine::state::store::Store;
use proffer_streaming::assignment::Ended;
use proffer_streaming::report::{Exit, Phase};
use rustix::process::Signal;

use crate::jobs::attempt::Job;
use crate::jobs::bids::{bids, expected};
use crate::jobs::bucket::{self, Bucket};

fn committed_manifest(job: &Job) -> Option<Manifest> {
    let store = Store::open(job.store_directory().to_str()?).ok()?;
    store.read_manifest(&job.current().manifest?).ok()
}

fn kill(job: &mut Job) {
    job.signal(0, Signal::KILL);
    job.exits();
}

/// Bounds the input beyond what the job can have read, and returns the number of rows.
fn bound(job: &mut Job) -> u64 {
    let end = bids(&job.rows()) + 160_000;
    (job.bids.rows, job.bids.rate) = (Some(end), None);
    end
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn restored_masters_continue_from_the_newest_commit_with_an_unused_attempt() {
    let mut job = Job::new(None, Some(20_000));
    job.begin(2);
    job.wait_for_output();
    // The store retains this snapshot, and resuming from it would duplicate output.
    job.savepoint();
    let backup = job.current();
    for _ in 0..2 {
        kill(&mut job);
        job.begin(2);
        job.wait_for_output();
    }
    let savepoint = job.savepoint();
    // Manifests that the masters do not commit.
    job.master.follow(None);
    job.wait("trouble", |job| !job.status(0).unwrap().troubles.is_empty());
    kill(&mut job);
    job.master.lead();
    let lost = job.current();

    job.restore_backup(&backup);
    let rows = job.rows();
    job.begin(2);
    assert_eq!(
        job.exits(),
        [Some(Exit::Fenced), Some(Exit::PeerLost)],
        "{}",
        job.logs()
    );
    let current = job.current();
    assert!(
        current.attempt > lost.attempt && (savepoint.epoch..=lost.epoch).contains(&current.epoch),
        "{current:?}"
    );
    assert_eq!((current.savepoints, job.rows()), (lost.savepoints, rows));

    job.attempt = current.attempt;
    let end = bound(&mut job);
    job.begin(3);
    assert_eq!(job.exits(), [Some(Exit::Ended); 3], "{}", job.logs());
    assert_eq!(job.rows(), expected(end));

    // A job that has finished since the backup does not run again.
    job.restore_backup(&backup);
    job.begin(1);
    assert_eq!(job.exits(), [Some(Exit::Fenced)], "{}", job.logs());
    assert_eq!(job.current().ended, Some(Ended::Finished));
    assert_eq!(job.rows(), expected(end));
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_job_without_a_usable_snapshot_fails_for_good_and_names_the_remedies() {
    let mut job = Job::new(None, Some(20_000));
    job.begin(1);
    job.wait_for_output();
    kill(&mut job);
    std::fs::remove_dir_all(job.store_directory()).unwrap();
    job.begin(1);
    assert!(job.exit(0).is_some_and(Exit::is_fatal), "{}", job.logs());
    let words = job.worker_error().unwrap().text;
    assert!(
        words.contains("`proffer stream restart bids`") && words.contains("`proffer stream run`"),
        "{words}"
    );
    assert_eq!(job.objects(), [""; 0]);
}

#[test]
fn a_corrupt_commit_record_fails_the_job_until_it_is_deleted() {
    let mut job = Job::new(None, Some(20_000));
    job.begin(1);
    job.wait_for_output();
    kill(&mut job);
    let path = job.store_directory().join("bids/attempt-1/committed");
    let record = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, record.replace(r#""attempt":1"#, r#""attempt":3"#)).unwrap();
    job.begin(1);
    assert!(job.exit(0).is_some_and(Exit::is_fatal), "{}", job.logs());
    let words = job.worker_error().unwrap().text;
    assert!(words.contains(&format!("Delete {} and", path.display())), "{words}");

    std::fs::remove_file(path).unwrap();
    let end = bound(&mut job);
    job.begin(1);
    assert_eq!(job.exits(), [Some(Exit::Ended)], "{}", job.logs());
    assert_eq!(job.rows(), expected(end));
}

/// A link to a server. While the flag is set, it delivers ranges of objects slowly.
fn slow_link(server: String, is_slow: Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for near in listener.incoming() {
            let (near, far) = (near.unwrap(), TcpStream::connect(&*server).unwrap());
            let (mut from, mut into) = (near.try_clone().unwrap(), far.try_clone().unwrap());
            thread::spawn(move || std::io::copy(&mut from, &mut into));
            let is_slow = Arc::clone(&is_slow);
            thread::spawn(move || {
                let _ = deliver(&far, &near, &is_slow);
                near.shutdown(Shutdown::Both)
            });
        }
    });
    format!("http://{address}")
}

fn deliver(mut far: &TcpStream, mut near: &TcpStream, is_slow: &AtomicBool) -> std::io::Result<()> {
    let mut buffer = [0; 64 << 10];
    while let count @ 1.. = far.read(&mut buffer)? {
        let mut rest = &buffer[..count];
        if rest.starts_with(b"HTTP/1.1 206") {
            let head = rest.windows(4).position(|end| end == b"\r\n\r\n").unwrap() + 4;
            let mut length = head;
            // Send one byte at a time, then break the connection.
            while is_slow.load(Ordering::Relaxed) && length <= rest.len() {
                near.write_all(&rest[..length])?;
                (rest, length) = (&rest[length..], 1);
                thread::sleep(Duration::from_millis(100));
                if count - rest.len() == head + 30 {
                    return Ok(());
                }
            }
        }
        near.write_all(rest)?;
    }
    Ok(())
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_restore_that_makes_progress_outlasts_every_timeout() {
    let mut job = Job::new(None, Some(20_000));
    let bucket = Bucket::start(&job.runtime);
    let is_slow = Arc::new(AtomicBool::new(false));
    let mut environment = bucket::environment(&slow_link(bucket.address.clone(), Arc::clone(&is_slow)));
    environment.push(("AWS_TIMEOUT".to_owned(), "2s".to_owned()));
    job.store = Some((bucket::PLACE.to_owned(), environment));
    job.begin(1);
    job.wait_for_output();
    kill(&mut job);

    let end = bound(&mut job);
    is_slow.store(true, Ordering::Relaxed);
    job.tuning.connect_ms = 1_000;
    job.begin(1);
    job.wait("more than two connections deliver", |job| {
        let Some(status) = job.status(0) else { return false };
        assert_eq!(status.phase, Phase::Starting);
        let received = |text: &str| {
            text.split_once("being read: ")?
                .1
                .split(' ')
                .next()?
                .parse::<u64>()
                .ok()
        };
        assert!(
            status
                .troubles
                .iter()
                .all(|trouble| !trouble.text.contains("no data was sent")),
            "{status:?}"
        );
        status.troubles.iter().any(|trouble| received(&trouble.text) > Some(60))
    });
    is_slow.store(false, Ordering::Relaxed);
    assert_eq!(job.exits(), [Some(Exit::Ended)], "{}", job.logs());
    assert_eq!(job.rows(), expected(end));
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn an_unresponsive_store_is_reported() {
    let mut job = Job::new(None, Some(20_000));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut environment = bucket::environment(&format!("http://{}", silent.local_addr().unwrap()));
    environment.push(("AWS_TIMEOUT".to_owned(), "200ms".to_owned()));
    job.store = Some((bucket::PLACE.to_owned(), environment));
    job.begin(1);
    job.wait("the timeout", |job| {
        let troubles = job.status(0).map(|status| status.troubles).unwrap_or_default();
        troubles
            .iter()
            .any(|trouble| trouble.text.contains("no data was sent or received for 200ms"))
    });
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_worker_that_restores_for_long_takes_the_rows_of_its_peers() {
    let mut job = Job::new(None, None);
    let script = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', splits = 2, rate = 4000);
        CREATE SINK o WITH (connector = 'blackhole') AS SELECT DISTINCT REPEAT('x', 1000) || CAST(n AS VARCHAR) AS x FROM s;";
    job.sql = Some(script.to_owned());
    job.begin(2);
    job.wait("a snapshot", |job| job.current().epoch > 0);
    kill(&mut job);
    let restored = job.current().epoch;

    job.stores_apart = true;
    job.show_store(0);
    job.begin(2);
    job.wait("worker 1 to be slow", |job| {
        let troubles = job.status(0).map(|status| status.troubles).unwrap_or_default();
        troubles
            .iter()
            .any(|trouble| (trouble.worker, &*trouble.place) == (1, "restore"))
    });
    job.show_store(1);
    job.wait("a commit", |job| job.current().epoch > restored);
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_missing_piece_fails_the_job_with_a_remedy_that_works() {
    let mut job = Job::new(None, None);
    let script = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 1000);
        CREATE SINK o WITH (connector = 'blackhole') AS SELECT DISTINCT REPEAT('x', 4000) || CAST(n % 1500 AS VARCHAR) AS x FROM s;";
    job.sql = Some(script.to_owned());
    job.begin(1);
    let committed_piece = |job: &Job| {
        let parts = committed_manifest(job)?.parts;
        let first_piece = parts.into_iter().find(|part| part.base && part.length > 2 << 20)?;
        Some(job.store_directory().join(first_piece.path))
    };
    job.wait("a piece", |job| committed_piece(job).is_some());
    kill(&mut job);
    let restored = job.current().epoch;

    let piece = committed_piece(&job).unwrap();
    let moved = piece.with_extension("moved");
    std::fs::rename(&piece, &moved).unwrap();
    job.begin(1);
    assert_eq!(job.exits(), [Some(Exit::Usage)], "{}", job.logs());
    let error = job.worker_error().unwrap().text;
    assert!(error.contains("bring it back"), "{error}");

    std::fs::rename(moved, piece).unwrap();
    job.begin(3);
    job.wait("a commit", |job| job.current().epoch > restored);
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_worker_that_waits_for_the_store_within_a_large_snapshot_is_not_stalled() {
    let mut job = Job::new(None, None);
    let script = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 1000);
        CREATE SINK o WITH (connector = 'blackhole') AS SELECT DISTINCT REPEAT('x', 4000) || CAST(n % 4000 AS VARCHAR) AS x FROM s;";
    job.sql = Some(script.to_owned());
    job.begin(2);
    job.wait("seven pieces of state", |job| {
        committed_manifest(job).is_some_and(|manifest| manifest.bytes() > 14 << 20)
    });
    kill(&mut job);

    let restored = committed_manifest(&job).unwrap();
    let first_piece = format!(
        "{}/attempt-{}/{}-0-1",
        restored.job,
        restored.attempt + 1,
        restored.epoch + 1
    );
    let obstacle = job.store_directory().join(first_piece);
    std::fs::create_dir_all(&obstacle).unwrap();
    job.tuning.stall_ms = 12_000;
    job.begin(1);
    job.wait("a wait that is longer than a stall", |job| {
        let troubles = job.status(0).map(|status| status.troubles).unwrap_or_default();
        let waiting = troubles.iter().find(|trouble| trouble.place == "large snapshot");
        let seconds = waiting.and_then(|trouble| trouble.text.rsplit(' ').nth(1)?.parse::<u64>().ok());
        seconds >= Some(15)
    });
    assert_eq!(job.current().epoch, restored.epoch);

    std::fs::remove_dir(obstacle).unwrap();
    job.wait("a commit", |job| job.current().epoch > restored.epoch);
}
