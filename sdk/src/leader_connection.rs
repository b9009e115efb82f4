//! A connection to the leading master, shared by concurrent calls and replaced when the leader changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::batched_calls::CallStream;
use crate::calls::CallError;
use crate::cluster_channel::MasterChannel;
use crate::masters::{Masters, leader_of};
use crate::state_calls::StateCalls;

/// The response timeout for a confirmed leader. The keep-alive detects a frozen master sooner.
const LEADER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Clones share the connection.
#[derive(Debug, Clone)]
pub(crate) struct Leader(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    masters: Masters,
    search: LeaderSearch,
    present: Option<Connection>,
    /// The number of connections opened so far.
    opened: u64,
    /// The end of the current backoff.
    not_before: Instant,
    /// The last error for each address, since a leader last responded.
    why: BTreeMap<String, String>,
    /// The masters that rejected the credential since one last accepted it.
    denying: BTreeSet<String>,
    /// The masters whose last attempt failed because their cluster key does not match the credential.
    other_key: BTreeSet<String>,
}

/// A connection to the presumed leader.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    number: u64,
    pub(crate) address: String,
    pub(crate) line: MasterChannel,
    /// The stream for framework state calls.
    pub(crate) calls: Arc<CallStream<StateCalls>>,
    /// True once the master has responded as the leader.
    pub(crate) confirmed: bool,
    pub(crate) response_timeout: Duration,
}

impl Connection {
    /// Awaits an operator request on this connection, and classifies its failure.
    pub(crate) async fn attempt<T>(
        &self,
        timeout: Duration,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, (CallError, MasterFailure)> {
        let Ok(result) = proffer_http::timeout(timeout, request).await else {
            let error = CallError::Disconnected(format!("the request to {} timed out", self.address));
            return Err((error, MasterFailure::TimedOut));
        };
        result.map(Response::into_inner).map_err(|status| {
            let error = match status.code() {
                // An operator has no subscription, so this is a rejection.
                Code::FailedPrecondition => CallError::Rejected(status.message().to_owned()),
                _ => CallError::from_status(&status),
            };
            (error, MasterFailure::NotLeader(leader_of(&status)))
        })
    }
}

impl Leader {
    /// Connects lazily.
    pub(crate) fn new(masters: Masters) -> Self {
        Leader(Arc::new(Mutex::new(Inner {
            other_key: BTreeSet::new(),
            denying: BTreeSet::new(),
            search: LeaderSearch::new(masters.addresses().to_vec(), SearchPolicy::LOW_LATENCY),
            masters,
            present: None,
            opened: 0,
            not_before: Instant::now(),
            why: BTreeMap::new(),
        })))
    }

    /// Returns the current connection, or connects to the next candidate. Waits indefinitely. Cancel safe.
    // Boxed, so that it is compiled once here instead of in every crate that awaits it.
    pub(crate) fn connection(&self) -> BoxFuture<'_, Connection> {
        Box::pin(async move {
            let mut inner = self.0.lock().await;
            if let Some(present) = &inner.present {
                return present.clone();
            }
            loop {
                tokio::time::sleep_until(inner.not_before).await;
                let address = inner.search.next_candidate();
                match inner.masters.line(&address, inner.search.connect_timeout()).await {
                    Ok(line) => {
                        inner.opened += 1;
                        let connection = Connection {
                            number: inner.opened,
                            address,
                            calls: Arc::new(CallStream::new(StateCalls(line.clone()))),
                            line,
                            confirmed: false,
                            response_timeout: inner.search.response_timeout(),
                        };
                        inner.present = Some(connection.clone());
                        return connection;
                    }
                    Err(error) => {
                        inner.failed(&address, MasterFailure::Unreachable, &error.why);
                        if error.has_other_key {
                            inner.other_key.insert(address);
                        }
                    }
                }
            }
        })
    }

    /// Retries an operator request at one master after another, until the leader responds or rejects it. Returns the response and
    /// the leader's address.
    pub(crate) async fn call<T, F>(
        &self,
        timeout: Duration,
        attempt: impl Fn(Connection) -> F,
    ) -> Result<(T, String), CallError>
    where
        F: Future<Output = Result<T, (CallError, MasterFailure)>>,
    {
        let attempts = async {
            loop {
                let connection = self.connection().await;
                match attempt(connection.clone()).await {
                    Err((error, failure)) if !error.is_rejection() => {
                        self.failed(&connection, failure, error.to_string()).await
                    }
                    result => {
                        self.confirm(&connection).await;
                        return result
                            .map(|response| (response, connection.address))
                            .map_err(|(error, _)| error);
                    }
                }
            }
        };
        let Ok(result) = proffer_http::timeout(timeout, attempts).await else {
            return Err(CallError::Disconnected(self.why().await));
        };
        result
    }

    /// Records that the master responded as the leader.
    pub(crate) async fn confirm(&self, connection: &Connection) {
        if connection.confirmed {
            return;
        }
        let mut inner = self.0.lock().await;
        inner.search.found(&connection.address);
        inner.why.clear();
        inner.denying.clear();
        inner.other_key.clear();
        if let Some(present) = &mut inner.present
            && present.number == connection.number
        {
            present.confirmed = true;
            present.response_timeout = LEADER_RESPONSE_TIMEOUT;
        }
    }

    /// Discards a failed connection. Only the first report for a connection counts.
    pub(crate) async fn failed(&self, connection: &Connection, failed: MasterFailure, why: String) {
        let mut inner = self.0.lock().await;
        if inner
            .present
            .take_if(|present| present.number == connection.number)
            .is_some()
        {
            tracing::debug!(master = connection.address, ?failed, why, "giving up on a master");
            inner.failed(&connection.address, failed, &why);
        }
    }

    /// Discards a connection whose master rejected the credential. Returns true once half of the masters have, since a
    /// single one may be lagging.
    pub(crate) async fn denied(&self, connection: &Connection, why: String) -> bool {
        self.failed(connection, MasterFailure::NotLeader(None), why).await;
        let mut inner = self.0.lock().await;
        inner.denying.insert(connection.address.clone());
        inner.denying.len() * 2 >= inner.masters.addresses().len()
    }

    /// Returns true if the last attempt at some master found another cluster key, and no leader has responded since.
    pub(crate) async fn saw_other_key(&self) -> bool {
        !self.0.lock().await.other_key.is_empty()
    }

    /// Describes the last failure at each master.
    pub(crate) async fn why(&self) -> String {
        let inner = self.0.lock().await;
        let all = inner.why.iter().map(|(address, why)| format!("{address}: {why}"));
        match inner.why.is_empty() {
            true => "no master responded in time".to_owned(),
            false => all.collect::<Vec<_>>().join("; "),
        }
    }
}

impl Inner {
    fn failed(&mut self, address: &str, failed: MasterFailure, why: &str) {
        self.not_before = Instant::now() + self.search.failed(failed);
        self.other_key.remove(address);
        // Some errors already start with the address.
        let why = why
            .strip_prefix(address)
            .map_or(why, |rest| rest.trim_start_matches([':', ' ']));
        self.why.insert(address.to_owned(), why.to_owned());
    }
}
