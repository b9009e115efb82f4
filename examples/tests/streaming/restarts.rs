//! Exactly-once test of the fraud example: restarts neither lose nor duplicate alerts.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::thread;

use proffer_stream_engine::key::mix;
use proffer_stream_engine::local::{Handle, Outcome};
use proffer_stream_engine::typed::Timestamp;

use crate::fraud::{self, LARGE, Payment, SMALL, SOON};
use crate::harness::{follow, lines, quick, until};

const PAYMENTS: u64 = 20_000;

/// Payment `n` of a file; no card is in two files.
fn payment(file: u64, n: u64) -> Payment {
    let hash = mix(n * 2 + file);
    let cents = match hash % 8 {
        0 => 50,
        1 => 70_000,
        2 if hash % 512 == 2 => -1,
        _ => 2_000,
    };
    Payment {
        card: ((hash >> 20) % 500 * 2 + file) as i64,
        cents,
        at: Timestamp::from_millis(n as i64 * 50),
    }
}

/// Returns the payment lines of both files, the expected alerts, and the number of invalid payments.
fn payments() -> ([Vec<String>; 2], Vec<String>, usize) {
    let (mut alerts, mut tried, mut nothing) = (Vec::new(), BTreeMap::new(), 0);
    let files = [0, 1].map(|file| {
        let mut lines = Vec::new();
        for Payment { card, cents, at } in (0..PAYMENTS).map(|n| payment(file, n)) {
            lines.push(format!(r#"{{"card":{card},"cents":{cents},"at":{}}}"#, at.millis()));
            if cents <= 0 {
                nothing += 1;
                continue;
            }
            if let Some(tried_at) = tried.remove(&card)
                && cents >= LARGE
                && at.since(tried_at) <= SOON
            {
                let tried_at = tried_at.millis();
                alerts.push(format!(r#"{{"card":{card},"tried_at":{tried_at},"cents":{cents}}}"#));
            }
            if cents < SMALL {
                tried.insert(card, at);
            }
        }
        lines
    });
    alerts.sort();
    (files, alerts, nothing)
}

#[test]
fn card_testing_is_reported_once_across_restarts() {
    const PARTS: usize = 6;
    let dir = tempfile::tempdir().unwrap();
    let (files, expected, nothing) = payments();
    assert!(expected.len() > 100 && nothing > 10);
    let alerts = dir.path().join("alerts");
    let job = fraud::job(
        &dir.path().join("*.json").display().to_string(),
        &alerts.display().to_string(),
    );
    for part in 0..PARTS {
        for (file, lines) in files.iter().enumerate() {
            let path = dir.path().join(format!("{file}.json"));
            let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
            let part = lines.chunks(lines.len().div_ceil(PARTS)).nth(part).unwrap();
            file.write_all((part.join("\n") + "\n").as_bytes()).unwrap();
        }
        let mut local = quick(1 + part % 3);
        local.store = Some(dir.path().join("store"));
        if part == PARTS - 1 {
            follow(|handle| job.run_in(local, handle).unwrap(), || {});
            break;
        }
        // Stop mid-stream, when only some or all of the input is committed.
        let handle = Handle::default();
        thread::scope(|scope| {
            let running = scope.spawn(|| job.run_in(local, &handle).unwrap());
            until("the job runs", || running.is_finished() || !handle.metrics().is_empty());
            let before = handle.committed();
            until("it gets on", || running.is_finished() || handle.committed() > before);
            handle.stop();
            assert_eq!(running.join().unwrap(), Outcome::Stopped);
        });
    }
    assert_eq!(lines(&alerts), expected);
    assert_eq!(lines(&alerts.join("rejected")).len(), nothing);
}
