//! An HTTP load generator. A load is one run of it, in which several drivers send requests concurrently, over
//! keep-alive connections to a changing set of endpoints.
//!
//! Every request has a unique `x-request-id`, `<prefix>-<number>`. A request is *answered* if its whole response
//! arrived. It is *ambiguous* if the connection failed after the request was sent, so that the server may or may not
//! have received it. [`Report::compare`] resolves the ambiguous requests with the ids in the servers' access logs, so
//! that counts can be compared exactly even when servers are killed.

mod connection;
mod mix;
mod report;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use mix::{RequestKind, default_mix};
pub use report::{Comparison, Report};

use connection::{Connections, Outcome};

/// Delay before a retry when no endpoint accepts a connection.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The condition that ends a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// After exactly this many answered requests. Ambiguous ones are replaced by new ones.
    Answered(u64),
    Elapsed(Duration),
}

#[derive(Clone, Debug)]
pub struct Config {
    /// Number of concurrent requests. Each driver has at most one connection to each endpoint.
    pub concurrency: usize,
    pub limit: Limit,
    /// Total requests per second; `None` for no rate limit.
    pub rate: Option<f64>,
    /// Prefix of every request id. It must be unique per load for the comparison with logs.
    pub prefix: String,
    /// How long a response may take before its request is ambiguous.
    pub timeout: Duration,
    /// The requests to send, in round-robin order.
    pub mix: Vec<RequestKind>,
    /// Ends the load when no request was answered for this long.
    pub give_up_after: Duration,
}

impl Config {
    /// A load of `answered` requests of the default mix over eight connections.
    pub fn requests(answered: u64, prefix: impl Into<String>) -> Self {
        Self {
            concurrency: 8,
            limit: Limit::Answered(answered),
            rate: None,
            prefix: prefix.into(),
            timeout: Duration::from_secs(10),
            mix: default_mix(),
            give_up_after: Duration::from_secs(30),
        }
    }
}

/// Counters of a running load, for progress displays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Requests handed to a connection.
    pub sent: u64,
    /// Requests with a complete response.
    pub answered: u64,
    /// Requests that a server may or may not have received.
    pub ambiguous: u64,
}

/// A running load. Dropping it aborts it.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    drivers: JoinSet<Report>,
}

impl Load {
    /// Starts sending requests to `endpoints`, each `host:port`. The set may change, and may be empty for a while.
    pub fn start(config: Config, endpoints: watch::Receiver<Vec<String>>) -> Self {
        let started = Instant::now();
        let shared = Arc::new(Shared::new(config, started));
        let mut drivers = JoinSet::new();
        for driver in 0..shared.config.concurrency.max(1) {
            drivers.spawn(drive(shared.clone(), Connections::new(endpoints.clone(), driver)));
        }
        Self { shared, drivers }
    }

    pub fn progress(&self) -> Progress {
        Progress {
            sent: self.shared.sent.load(Relaxed),
            answered: self.shared.answered.load(Relaxed),
            ambiguous: self.shared.ambiguous.load(Relaxed),
        }
    }

    /// Stops sending new requests, and lets those in flight complete.
    pub fn stop(&self) {
        self.shared.stopped.store(true, Relaxed);
    }

    /// Waits for the end of the load.
    pub async fn finish(mut self) -> Report {
        let mut report = Report::new(self.shared.config.prefix.clone());
        while let Some(part) = self.drivers.join_next().await {
            match part {
                Ok(part) => report.merge(part),
                Err(error) => tracing::error!(%error, "load driver failed"),
            }
        }
        report.elapsed = self.shared.started.elapsed();
        report
    }
}

/// Runs a load to completion.
pub fn run(config: Config, endpoints: watch::Receiver<Vec<String>>) -> impl Future<Output = Report> {
    Load::start(config, endpoints).finish()
}

/// State shared by the drivers of one load.
#[derive(Debug)]
struct Shared {
    config: Config,
    started: Instant,
    /// Number of requests that may still be started under [`Limit::Answered`].
    budget: AtomicU64,
    /// The next request's number, which also determines its start time under a rate limit.
    next: AtomicU64,
    sent: AtomicU64,
    answered: AtomicU64,
    ambiguous: AtomicU64,
    answered_at_ms: AtomicU64,
    stopped: AtomicBool,
}

impl Shared {
    fn new(config: Config, started: Instant) -> Self {
        let budget = match config.limit {
            Limit::Answered(answered) => answered,
            Limit::Elapsed(_) => u64::MAX,
        };
        Self {
            config,
            started,
            budget: AtomicU64::new(budget),
            next: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            answered: AtomicU64::new(0),
            ambiguous: AtomicU64::new(0),
            answered_at_ms: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        }
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn should_stop(&self) -> bool {
        let elapsed = matches!(self.config.limit, Limit::Elapsed(limit) if self.started.elapsed() >= limit);
        let give_up_ms = u64::try_from(self.config.give_up_after.as_millis()).unwrap_or(u64::MAX);
        let idle_ms = self.elapsed_ms().saturating_sub(self.answered_at_ms.load(Relaxed));
        elapsed || self.stopped.load(Relaxed) || idle_ms >= give_up_ms
    }

    /// Takes one request from the budget.
    fn take(&self) -> bool {
        self.budget
            .fetch_update(Relaxed, Relaxed, |remaining| remaining.checked_sub(1))
            .is_ok()
    }

    fn return_to_budget(&self) {
        self.budget.fetch_add(1, Relaxed);
    }

    async fn pace(&self, number: u64) {
        if let Some(rate) = self.config.rate.filter(|rate| rate.is_finite() && *rate > 0.0) {
            let due = Duration::try_from_secs_f64(number as f64 / rate).unwrap_or(Duration::MAX);
            let Some(due) = self.started.checked_add(due) else {
                return;
            };
            tokio::time::sleep_until(due).await;
        }
    }
}

async fn drive(shared: Arc<Shared>, mut connections: Connections) -> Report {
    let mut report = Report::new(shared.config.prefix.clone());
    while !shared.should_stop() && shared.take() {
        let number = shared.next.fetch_add(1, Relaxed);
        shared.pace(number).await;
        if !request(&shared, &mut connections, number, &mut report).await {
            // Other drivers may have exited on an empty budget, so this one continues and uses the returned request.
            shared.return_to_budget();
        }
    }
    report
}

/// Sends one request, trying the endpoints in turn until one accepts it. Returns true if it was answered.
async fn request(shared: &Shared, connections: &mut Connections, number: u64, report: &mut Report) -> bool {
    let Some(kind) = usize::try_from(number)
        .ok()
        .and_then(|n| shared.config.mix.get(n % shared.config.mix.len().max(1)))
    else {
        shared.stopped.store(true, Relaxed);
        return false;
    };
    let id = format!("{}-{number}", shared.config.prefix);
    while !shared.should_stop() {
        let started = Instant::now();
        match connections.send(kind, number, &id, shared.config.timeout).await {
            Outcome::NotSent => tokio::time::sleep(RETRY_DELAY).await,
            Outcome::Ambiguous => {
                shared.sent.fetch_add(1, Relaxed);
                shared.ambiguous.fetch_add(1, Relaxed);
                report.ambiguous.push(id);
                return false;
            }
            Outcome::Answered(status) => {
                shared.sent.fetch_add(1, Relaxed);
                shared.answered.fetch_add(1, Relaxed);
                shared.answered_at_ms.fetch_max(shared.elapsed_ms(), Relaxed);
                report.answered(number, kind.route, status, started.elapsed());
                return true;
            }
        }
    }
    false
}

#[cfg(test)]
mod tests;
