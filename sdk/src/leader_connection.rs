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

/// The response timeout once a master has confirmed that it is the leader. The connection's keep-alive pings detect a
/// frozen master sooner.
const LEADER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The shared connection to the leading master. Clones use the same connection.
#[derive(Debug, Clone)]
pub(crate) struct Leader(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    masters: Masters,
    search: LeaderSearch,
    current: Option<Connection>,
    /// The number of connections opened so far.
    connection_count: u64,
    /// The end of the current backoff.
    next_attempt_at: Instant,
    /// The last error for each address, since a leader last responded.
    last_errors: BTreeMap<String, String>,
    /// The addresses of the masters that have rejected the credential. Cleared when a leader responds.
    denied_by: BTreeSet<String>,
    /// The masters whose last attempt failed because their cluster key does not match the credential.
    key_mismatches: BTreeSet<String>,
}

/// A connection to the presumed leader.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    number: u64,
    pub(crate) address: String,
    pub(crate) channel: MasterChannel,
    /// The stream that batches calls to the masters' key-value store.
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
                // In the scheduler API, this code means "not subscribed". An operator has no subscription, so the code
                // means that the call was rejected.
                Code::FailedPrecondition => CallError::Rejected(status.message().to_owned()),
                _ => CallError::from_status(&status),
            };
            (error, MasterFailure::NotLeader(leader_of(&status)))
        })
    }
}

impl Leader {
    /// Creates the handle. The first call opens the connection.
    pub(crate) fn new(masters: Masters) -> Self {
        Leader(Arc::new(Mutex::new(Inner {
            key_mismatches: BTreeSet::new(),
            denied_by: BTreeSet::new(),
            search: LeaderSearch::new(masters.addresses().to_vec(), SearchPolicy::LOW_LATENCY),
            masters,
            current: None,
            connection_count: 0,
            next_attempt_at: Instant::now(),
            last_errors: BTreeMap::new(),
        })))
    }

    /// Returns the current connection, or connects to the next candidate. Waits indefinitely. Cancel safe.
    // Boxed, so that the future is compiled once in this crate instead of in every crate that awaits it.
    pub(crate) fn connection(&self) -> BoxFuture<'_, Connection> {
        Box::pin(async move {
            let mut inner = self.0.lock().await;
            if let Some(current) = &inner.current {
                return current.clone();
            }
            loop {
                tokio::time::sleep_until(inner.next_attempt_at).await;
                let masters = inner.masters.known_addresses();
                inner.search.set_masters(masters);
                let address = inner.search.next_candidate();
                match inner
                    .masters
                    .open_channel(&address, inner.search.connect_timeout())
                    .await
                {
                    Ok(channel) => {
                        inner.connection_count += 1;
                        let connection = Connection {
                            number: inner.connection_count,
                            address,
                            calls: Arc::new(CallStream::new(StateCalls(channel.clone()))),
                            channel,
                            confirmed: false,
                            response_timeout: inner.search.response_timeout(),
                        };
                        inner.current = Some(connection.clone());
                        return connection;
                    }
                    Err(error) => {
                        inner.failed(&address, MasterFailure::Unreachable, &error.reason);
                        if error.has_other_key {
                            inner.key_mismatches.insert(address);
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
            return Err(CallError::Disconnected(self.failure_summary().await));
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
        inner.last_errors.clear();
        inner.denied_by.clear();
        inner.key_mismatches.clear();
        if let Some(current) = &mut inner.current
            && current.number == connection.number
        {
            current.confirmed = true;
            current.response_timeout = LEADER_RESPONSE_TIMEOUT;
        }
    }

    /// Discards a failed connection. Only the first report for a connection counts.
    pub(crate) async fn failed(&self, connection: &Connection, failed: MasterFailure, reason: String) {
        let mut inner = self.0.lock().await;
        if inner
            .current
            .take_if(|current| current.number == connection.number)
            .is_some()
        {
            tracing::debug!(
                master = connection.address,
                ?failed,
                why = reason,
                "giving up on a master"
            );
            inner.failed(&connection.address, failed, &reason);
        }
    }

    /// Discards a connection whose master rejected the credential. Returns true once half of the masters have, since a
    /// single one may be lagging.
    pub(crate) async fn denied(&self, connection: &Connection, reason: String) -> bool {
        self.failed(connection, MasterFailure::NotLeader(None), reason).await;
        let mut inner = self.0.lock().await;
        inner.denied_by.insert(connection.address.clone());
        inner.denied_by.len() * 2 >= inner.masters.addresses().len()
    }

    /// Returns true if the last attempt at some master found another cluster key, and no leader has responded since.
    pub(crate) async fn saw_other_key(&self) -> bool {
        !self.0.lock().await.key_mismatches.is_empty()
    }

    /// Describes the last failure at each master.
    pub(crate) async fn failure_summary(&self) -> String {
        let inner = self.0.lock().await;
        let errors = inner
            .last_errors
            .iter()
            .map(|(address, reason)| format!("{address}: {reason}"));
        match inner.last_errors.is_empty() {
            true => "no master responded in time".to_owned(),
            false => errors.collect::<Vec<_>>().join("; "),
        }
    }
}

impl Inner {
    fn failed(&mut self, address: &str, failed: MasterFailure, reason: &str) {
        self.next_attempt_at = Instant::now() + self.search.failed(failed);
        self.key_mismatches.remove(address);
        // Some errors already start with the address.
        let reason = reason
            .strip_prefix(address)
            .map_or(reason, |rest| rest.trim_start_matches([':', ' ']));
        self.last_errors.insert(address.to_owned(), reason.to_owned());
    }
}
