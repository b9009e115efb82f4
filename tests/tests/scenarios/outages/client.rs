//! A client of the proxied service that records and checks every request.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_tests::http::request;

/// The deadline of a request.
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(2);
/// The interval between requests.
pub(super) const REQUEST_EVERY: Duration = Duration::from_millis(50);

/// The result of one request.
#[derive(Debug, Clone)]
struct Sample {
    began: Instant,
    took: Duration,
    failure: Option<String>,
}

/// Sends requests continuously, each on a new connection.
pub(super) struct Client {
    samples: Arc<Mutex<Vec<Sample>>>,
    /// Each injected fault, with its start and end time.
    faults: Mutex<Vec<(&'static str, Instant, Instant)>>,
    asking: tokio::task::JoinHandle<()>,
}

impl Client {
    pub(super) fn start(proxy: String) -> Self {
        let samples: Arc<Mutex<Vec<Sample>>> = Arc::default();
        let of_task = samples.clone();
        let asking = tokio::spawn(async move {
            let mut next = tokio::time::interval(REQUEST_EVERY);
            loop {
                next.tick().await;
                let (proxy, samples) = (proxy.clone(), of_task.clone());
                tokio::spawn(async move {
                    let began = Instant::now();
                    let asked = request(&proxy, "GET", "/api/items/1", "");
                    let answer = tokio::time::timeout(5 * REQUEST_MAX, asked).await;
                    let sample = Sample {
                        began,
                        took: began.elapsed(),
                        failure: match answer {
                            Ok(Ok((200, _))) => None,
                            Ok(Ok((status, _))) => Some(format!("status {status}")),
                            Ok(Err(error)) => Some(format!("{error:#}")),
                            Err(_) => Some("no answer".to_owned()),
                        },
                    };
                    samples.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
                });
            }
        });
        Self {
            samples,
            faults: Mutex::default(),
            asking,
        }
    }

    fn samples(&self) -> Vec<Sample> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn answered(&self) -> usize {
        self.samples().iter().filter(|sample| sample.failure.is_none()).count()
    }

    /// Injects a fault and records its time.
    pub(super) fn fault(&self, what: &'static str, make: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let began = Instant::now();
        make()?;
        let fault = (what, began, Instant::now());
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).push(fault);
        println!("{what}");
        Ok(())
    }

    /// Stops sending, and checks all requests.
    pub(super) async fn finish(self) -> anyhow::Result<()> {
        // Requests in flight complete on their own.
        self.asking.abort();
        tokio::time::sleep(REQUEST_MAX).await;
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let samples = self.samples();
        let was_there = |sample: &Sample| {
            let under_way = |(_, began, done): &(_, Instant, Instant)| {
                sample.began <= *done && sample.began + sample.took >= *began
            };
            faults.iter().any(under_way)
        };
        let is_wrong = |sample: &&Sample| (sample.failure.is_some() || sample.took > REQUEST_MAX) && !was_there(sample);
        let wrong: Vec<String> = samples
            .iter()
            .filter(is_wrong)
            .map(|sample| {
                let before = faults.iter().rev().find(|(_, began, _)| *began <= sample.began);
                let since = before.map(|(what, began, _)| (*what, sample.began - *began));
                let outcome = sample.failure.as_deref().unwrap_or("answered");
                format!("{outcome}, took {:?}, since {since:?}", sample.took)
            })
            .collect();
        let slowest = samples.iter().map(|sample| sample.took).max().unwrap_or_default();
        println!("{} requests, the slowest took {slowest:?}", samples.len());
        ensure!(
            wrong.is_empty(),
            "{} of {} requests failed or took too long:\n{}",
            wrong.len(),
            samples.len(),
            wrong.iter().take(30).cloned().collect::<Vec<_>>().join("\n")
        );
        Ok(())
    }
}
