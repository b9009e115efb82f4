//! Tests that the SQL and Rust versions of the clicks job give the same results.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use proffer_examples::web::access_log::Line;
use proffer_stream_engine::key::mix;
use serde::Deserialize;

use crate::clicks;
use crate::harness::{Script, follow, lines, quick};

/// 2026-03-01T00:00:00Z
const BEGIN_MS: u64 = 1_772_323_200_000;

#[derive(Deserialize)]
struct Clicks {
    minute: u64,
    route: String,
    requests: usize,
    failed: usize,
    p99_us: f64,
}

#[test]
fn the_script_and_the_program_compute_the_same_clicks() {
    let dir = tempfile::tempdir().unwrap();
    let mut expected: BTreeMap<(u64, &str), (usize, Vec<u64>)> = BTreeMap::new();
    for instance in 0..3 {
        let mut log = String::new();
        for n in 0..2_000 {
            let hash = mix(n * 3 + instance);
            let route = ["/", "/api/items/{n}", "/api/orders", "other"][(hash % 4) as usize];
            let line = Line {
                ts_ms: BEGIN_MS + n * 100,
                route: route.to_owned(),
                method: "GET".to_owned(),
                status: if (hash >> 8) & 15 == 0 { 503 } else { 200 },
                latency_us: 100 + (hash >> 16) % 50_000,
                instance: format!("web.{instance}"),
                id: String::new(),
            };
            writeln!(log, "{}", serde_json::to_string(&line).unwrap()).unwrap();
            let minute = line.ts_ms / 60_000 * 60_000;
            let (failed, latencies) = expected.entry((minute, route)).or_default();
            *failed += usize::from(line.status >= 500);
            latencies.push(line.latency_us);
        }
        fs::write(dir.path().join(format!("access.{instance}.log")), log).unwrap();
    }

    let logs = dir.path().join("access.*.log").display().to_string();
    let [by_script, by_program] = ["script", "program"].map(|name| dir.path().join(name));
    let script = Script::read(
        "clicks.sql",
        &[("logs", logs.clone()), ("clicks", by_script.display().to_string())],
    );
    follow(|handle| script.run(quick(2), handle), || {});
    let job = clicks::job(&logs, &by_program.display().to_string());
    follow(|handle| job.run_in(quick(2), handle).unwrap(), || {});

    let found = lines(&by_script);
    assert_eq!(found, lines(&by_program));
    assert_eq!(found.len(), expected.len());
    expected
        .values_mut()
        .for_each(|(_, latencies)| latencies.sort_unstable());
    for line in found {
        let clicks: Clicks = serde_json::from_str(&line).unwrap();
        let (failed, latencies) = &expected[&(clicks.minute, &*clicks.route)];
        assert_eq!((clicks.requests, clicks.failed), (latencies.len(), *failed), "{line}");
        // The percentile is accurate to 1 %, and lies between two values.
        let place = latencies.len() * 99 / 100;
        let (below, above) = (
            latencies[place - 1] as f64,
            latencies[(place + 1).min(latencies.len() - 1)] as f64,
        );
        assert!(
            (below * 0.99..=above * 1.01).contains(&clicks.p99_us),
            "{line}: {below} to {above}"
        );
    }
}
