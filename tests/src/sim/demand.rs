//! Declared demand of the model frameworks: plain shapes, requests with ids and time limits, and gangs, of mixed sizes.

use std::time::Duration;

use proffer_proto::demand::RequestOptions;
use proffer_proto::v1::{DurationInfo, Request};

use super::rng::Rng;
use super::wire;

/// Returns a random queue of requests. The last is so small that every offer fits it.
pub(super) fn requests(rng: &mut Rng) -> Vec<Request> {
    let mut requests: Vec<Request> = (0..rng.range(1, 3)).map(|index| random_request(index, rng)).collect();
    requests.push(request(0.1, 100));
    requests
}

fn random_request(index: u64, rng: &mut Rng) -> Request {
    let halves = rng.range(1, (super::agent::AGENT_CPUS * 2.0) as u64);
    let mut request = request(halves as f64 / 2.0, rng.range(1, 3) as u32);
    if !rng.one_in(3) {
        // No task runs for this long, so the limits only decide what is backfilled.
        let hours = rng.range(0, 3);
        let mut options = RequestOptions::default();
        options.gang = rng.one_in(2);
        options.one_per_host = options.gang && rng.one_in(2);
        options.time_limit = (hours > 0).then(|| Duration::from_secs(hours * 3600));
        options.id = Some(format!(
            "{}-{index}-{hours}",
            if options.gang { "gang" } else { "tasks" }
        ));
        options.write(&mut request);
    }
    request
}

fn request(cpus: f64, count: u32) -> Request {
    Request {
        agent_id: None,
        resources: vec![wire::scalar("cpus", cpus), wire::scalar("mem", 32.0)],
        count: Some(count),
    }
}

pub(super) fn is_gang(request_id: &str) -> bool {
    request_id.starts_with("gang")
}

pub(super) fn time_limit(request_id: &str) -> Option<DurationInfo> {
    let hours: i64 = request_id.rsplit('-').next()?.parse().ok()?;
    (hours > 0).then_some(DurationInfo {
        nanoseconds: hours * 3_600_000_000_000,
    })
}
