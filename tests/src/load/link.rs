//! The master connection of a simulated agent. It searches for the leader as a real agent does.
//!
//! Unlike real agents, a group shares one connection, because 10,000 of them run in one process. An agent with its own
//! connection may have a certificate and use TLS.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use proffer_http::tls::{Connector, HANDSHAKE_TIMEOUT};
use proffer_identity::{Machine, client};
use proffer_master::transport::CoalescingStream;
use proffer_proto::internal::api::agent_link_client::AgentLinkClient;
use proffer_proto::internal::task_search::TASK_HISTORY;
use proffer_proto::metadata::RETRIES_UPDATES;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::{Endpoint, Uri};

use super::agent::{Agent, LinkChange};
use super::fleet::{FleetOptions, Ledger};
use crate::credential::{Authenticated, as_administrator, without_token};

/// For shared connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const REGISTER_TIMEOUT: Duration = Duration::from_secs(15);
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const OUTBOUND_MAX: usize = 64;

/// The connections of one group of agents, one to each master.
#[derive(Debug)]
pub(super) struct Connections {
    /// True if the connections belong to a single agent, which keeps only the latest.
    is_alone: bool,
    /// TLS settings with that agent's certificate.
    tls: Option<Arc<ClientConfig>>,
    channels: Mutex<BTreeMap<String, Authenticated>>,
}

impl Connections {
    pub(super) fn new(options: &FleetOptions) -> Self {
        let tls = options.authority.as_ref().map(|authority| {
            let credential = authority.issue_credential(&Machine::new_agent(authority.pin()));
            client::settings(authority.pin(), Some(&credential))
        });
        Connections {
            is_alone: options.agents_per_connection == 1,
            tls,
            channels: Mutex::default(),
        }
    }

    /// A single agent keeps its connection only to retry the same master.
    fn ended(&self, end: &MasterFailure) {
        if self.is_alone && !matches!(end, MasterFailure::NotLeader(_)) {
            self.channels.lock().unwrap_or_else(PoisonError::into_inner).clear();
        }
    }

    fn channel(&self, search: &LeaderSearch) -> Result<Authenticated, tonic::transport::Error> {
        let (master, reached_within) = (search.candidate(), search.connect_timeout());
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(master) {
            return Ok(channel.clone());
        }
        if self.is_alone {
            channels.clear();
        }
        let endpoint = Endpoint::from_shared(format!("http://{master}"))?
            .connect_timeout(if self.is_alone { reached_within } else { CONNECT_TIMEOUT })
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        let channel = match &self.tls {
            Some(tls) => {
                let tls = Connector::to_masters(match search.is_leader_only() {
                    true => client::for_leader(tls),
                    false => tls.clone(),
                });
                let endpoint = endpoint.connect_timeout(reached_within + HANDSHAKE_TIMEOUT);
                let dial = move |address| {
                    let tls = tls.clone();
                    async move { tls.open_with_timeout(&address, reached_within).await.map(TokioIo::new) }
                };
                without_token(endpoint.connect_with_connector_lazy(tower::service_fn(dial)))
            }
            None => as_administrator(endpoint.connect_with_connector_lazy(tower::service_fn(connect)), master),
        };
        channels.insert(master.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// Batches writes, so that sharing a connection among many agents costs the simulation little CPU.
async fn connect(master: Uri) -> io::Result<TokioIo<CoalescingStream<TcpStream>>> {
    let authority = master.authority().ok_or(io::ErrorKind::InvalidInput)?;
    let stream = TcpStream::connect(authority.as_str()).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(CoalescingStream::new(stream)))
}

/// The reconnect loop.
pub(super) async fn run(mut agent: Agent, lines: Arc<Connections>, masters: Vec<String>, ledger: Arc<Ledger>) {
    let mut search = LeaderSearch::new(masters, SearchPolicy::LOW_LOAD);
    let mut round = None;
    loop {
        search.next_candidate();
        let end = attach(&mut agent, &lines, &search, &ledger, &mut round).await;
        lines.ended(&end);
        tokio::time::sleep(search.failed(end)).await;
    }
}

async fn attach(
    agent: &mut Agent,
    lines: &Connections,
    search: &LeaderSearch,
    ledger: &Ledger,
    round: &mut Option<u64>,
) -> MasterFailure {
    let Ok(channel) = lines.channel(search) else {
        return MasterFailure::Unreachable;
    };
    let mut client = AgentLinkClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let (outbound, sending) = mpsc::channel(OUTBOUND_MAX);
    if outbound.try_send(agent.register()).is_err() {
        return MasterFailure::Unreachable;
    }
    let mut request = tonic::Request::new(ReceiverStream::new(sending));
    if !agent.history.is_empty() {
        request
            .metadata_mut()
            .insert(TASK_HISTORY, MetadataValue::from_static("true"));
    }
    let attached = tokio::time::timeout(REGISTER_TIMEOUT, client.attach(request)).await;
    let mut messages = match attached {
        Ok(Ok(response)) => {
            agent.attached(response.metadata().contains_key(RETRIES_UPDATES));
            response.into_inner()
        }
        Ok(Err(status)) => return MasterFailure::from_status(&status),
        Err(_) => return MasterFailure::Unreachable,
    };
    let mut registration = Registration { ledger, counted: false };
    let mut timeout = REGISTER_TIMEOUT;
    let mut out = Vec::new();
    let mut heard = Instant::now();
    let end = loop {
        let due = agent.due().filter(|_| registration.counted);
        let wake = (heard + timeout).min(due.unwrap_or(heard + timeout));
        let message = tokio::time::timeout_at(wake, messages.message()).await;
        let now = Instant::now();
        match message {
            Ok(Ok(Some(message))) => {
                heard = now;
                match agent.handle(now, message, &mut out) {
                    LinkChange::None => {}
                    LinkChange::Registered(interval) => {
                        timeout = (interval * 3).clamp(Duration::from_secs(1), Duration::from_secs(3600));
                        *round = ledger.attached(*round);
                        registration.counted = true;
                    }
                    LinkChange::Rejected => break MasterFailure::Unreachable,
                }
            }
            Ok(Ok(None)) => break MasterFailure::Unreachable,
            Ok(Err(status)) => break MasterFailure::from_status(&status),
            Err(_) if now >= heard + timeout => break MasterFailure::Unreachable,
            Err(_) => agent.tick(now, &mut out),
        }
        ledger.sent(out.len());
        for message in out.drain(..) {
            // A closed stream ends the session anyway.
            if outbound.send(message).await.is_err() {
                break;
            }
        }
    };
    match registration.counted {
        true => MasterFailure::SessionLost,
        false => end,
    }
}

/// Counts an agent as attached for as long as its stream lasts.
struct Registration<'a> {
    ledger: &'a Ledger,
    counted: bool,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if self.counted {
            self.ledger.detached();
        }
    }
}
