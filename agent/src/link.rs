//! The connection to the leading master: one gRPC stream, with reconnection.
//!
//! A follower rejects the stream and names the leader, if it knows it, in the metadata `proffer-leader`.
//! [`LeaderSearch`] picks the next master to try. HTTP/2 keep-alive detects a dead or stalled master within eight
//! seconds.

pub(crate) mod history;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use proffer_http::tls::HANDSHAKE_TIMEOUT;
use proffer_proto::internal::address::MEMBERS_METADATA;
use proffer_proto::internal::api::agent_link_client::AgentLinkClient;
use proffer_proto::internal::link::{AgentMessage, Ping, master_message};
use proffer_proto::internal::task_search::TASK_HISTORY;
use proffer_proto::limits::LINK_MESSAGE_BYTES_MAX;
use proffer_proto::metadata::{CLUSTER, RETRIES_UPDATES};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

use crate::auth::identity::{Identity, JoinError};
use crate::container::private_ports::PrivatePorts;
use crate::core::Input;
use crate::event::{Event, Stream};
use history::HistoryService;

/// The idle time before a keep-alive ping.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// The timeout of a keep-alive ping. It is long because a new leader has thousands of agents to respond to.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the response to `Register`.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(15);
/// The capacity of the send queue, which is allocated on demand. It must hold one status update for every task. If it
/// overflows, the agent registers again.
const OUTBOUND_MAX: usize = 1 << 20;

/// The receivers of the messages that the core does not need.
pub(crate) struct Handlers {
    pub(crate) masters: LearnedAddresses,
    /// `None` if the agent uses only the configured ones.
    pub(crate) dns_servers: Option<LearnedAddresses>,
    pub(crate) history: HistoryService,
    pub(crate) private_ports: PrivatePorts,
}

struct Disconnect {
    failure: MasterFailure,
    reason: String,
}

/// Connects to the leading master, and reconnects until the agent's event loop stops. Each connection attempt has a new
/// `session` number. The agent sends its cluster ID, so masters of another cluster reject it.
pub(crate) async fn run(
    mut identity: Identity,
    mut cluster: Option<String>,
    events: mpsc::Sender<Event>,
    handlers: Handlers,
) {
    let mut search = LeaderSearch::new(handlers.masters.all(), SearchPolicy::LOW_LOAD);
    // The connection to a follower is cached, because the agent polls that follower until it knows a leader.
    let mut cached_channel: Option<(String, Channel)> = None;
    // The last logged failure of each master.
    let mut logged: BTreeMap<String, String> = BTreeMap::new();
    for session in 1.. {
        let master = search.next_candidate();
        let channel = match cached_channel.take_if(|(address, _)| *address == master) {
            Some((_, channel)) => Ok(channel),
            None => connect(&search, &mut identity).await,
        };
        let Disconnect { failure, reason } = match channel {
            Ok(channel) => {
                cached_channel = Some((master.clone(), channel.clone()));
                attach(
                    &master,
                    channel,
                    session,
                    &mut identity,
                    &mut cluster,
                    &events,
                    &handlers,
                )
                .await
            }
            Err(disconnect) => disconnect,
        };
        if events.is_closed() {
            return;
        }
        if failure == MasterFailure::SessionLost {
            tracing::warn!(master, reason, "lost the connection to the master; reconnecting");
            logged.clear();
        } else if failure == MasterFailure::Unreachable && search.is_leader_only() {
            tracing::debug!(master, reason, "the leader is unreachable");
        } else {
            // A repeated failure is logged only at debug level.
            match logged.insert(master.clone(), reason.clone()) == Some(reason.clone()) {
                true => tracing::debug!(master, reason, "cannot register with the master"),
                false => tracing::warn!(master, reason, "cannot register with the master"),
            }
        }
        if !matches!(failure, MasterFailure::NotLeader(_)) {
            cached_channel = None;
        }
        search.set_masters(handlers.masters.all());
        tokio::time::sleep(search.failed(failure)).await;
    }
}

/// Connects to the master that `search` proposes. An agent with a join token first exchanges the token for a
/// certificate.
async fn connect(search: &LeaderSearch, identity: &mut Identity) -> Result<Channel, Disconnect> {
    let (master, timeout) = (search.candidate(), search.connect_timeout());
    let endpoint = Endpoint::from_shared(format!("http://{master}"))
        .map_err(|error| Disconnect::unreachable(format!("`{master}` is not HOST:PORT: {error}")))?
        .connect_timeout(timeout)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    identity.join(&endpoint).await.map_err(|error| match error {
        JoinError::Unreachable(reason) => Disconnect::unreachable(reason),
        JoinError::Status(status) => status.into(),
    })?;
    let timeout = timeout + HANDSHAKE_TIMEOUT;
    match tokio::time::timeout(timeout, identity.connect(&endpoint, search.is_leader_only())).await {
        Ok(connected) => connected.map_err(Disconnect::unreachable),
        Err(_) => Err(Disconnect::unreachable(format!(
            "timed out after {} ms while connecting to the master",
            timeout.as_millis()
        ))),
    }
}

async fn attach(
    master: &str,
    channel: Channel,
    session: u64,
    identity: &mut Identity,
    cluster: &mut Option<String>,
    events: &mpsc::Sender<Event>,
    handlers: &Handlers,
) -> Disconnect {
    let (outbound, outbound_receiver) = mpsc::channel(OUTBOUND_MAX);
    // A strong sender would keep the stream open after the driver has closed it.
    let responses = outbound.downgrade();
    // Handles the messages that the core does not need, and returns the others.
    let intercept = |body| match body {
        master_message::Body::HistoryRequest(request) => {
            handlers.history.handle(*request, responses.clone());
            None
        }
        master_message::Body::Members(members) => {
            handlers.masters.learn_masters(master, members.masters);
            if let Some(dns_servers) = &handlers.dns_servers {
                dns_servers.learn(members.dns_servers);
            }
            None
        }
        // Enforced before the next message, which may launch a task that it must restrict.
        master_message::Body::PrivatePorts(update) => {
            handlers.private_ports.update(session, responses.clone(), update);
            None
        }
        master_message::Body::Launch(_) => {
            handlers.private_ports.note_launch(session);
            Some(body)
        }
        _ => Some(body),
    };
    let (open, closed) = oneshot::channel();
    let stream = Stream {
        session,
        outbound,
        open,
    };
    if let Err(disconnect) = forward(events, Event::Connected(stream)).await {
        return disconnect;
    }
    let mut registered = false;
    let disconnect = tokio::select! {
        Err(disconnect) = receive(channel, outbound_receiver, (session, identity), cluster, events, intercept, &mut registered) => disconnect,
        _ = closed => Disconnect::unreachable("the agent closed the stream"),
    };
    let _ = events.send(Event::Input(Input::Disconnected(session))).await;
    match registered {
        true => Disconnect {
            failure: MasterFailure::SessionLost,
            ..disconnect
        },
        false => disconnect,
    }
}

/// Forwards messages to the driver until the stream ends.
async fn receive(
    channel: Channel,
    outbound_receiver: mpsc::Receiver<AgentMessage>,
    (session, identity): (u64, &mut Identity),
    cluster: &mut Option<String>,
    events: &mpsc::Sender<Event>,
    intercept: impl Fn(master_message::Body) -> Option<master_message::Body>,
    registered: &mut bool,
) -> Result<Infallible, Disconnect> {
    let mut client = AgentLinkClient::new(channel.clone())
        .max_decoding_message_size(LINK_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(LINK_MESSAGE_BYTES_MAX);
    let mut request = tonic::Request::new(ReceiverStream::new(outbound_receiver));
    if let Some(cluster) = cluster.as_deref().and_then(|cluster| cluster.parse().ok()) {
        request.metadata_mut().insert(CLUSTER, cluster);
    }
    for feature in [TASK_HISTORY, MEMBERS_METADATA] {
        request
            .metadata_mut()
            .insert(feature, MetadataValue::from_static("true"));
    }
    let mut timeout = REGISTER_TIMEOUT;
    let attached = proffer_http::timeout(timeout, client.attach(request)).await;
    let response = attached.map_err(|_| Disconnect::unreachable("the master did not respond"))??;
    let master_cluster = response.metadata().get(CLUSTER);
    let master_cluster = master_cluster
        .and_then(|master_cluster| master_cluster.to_str().ok())
        .map(str::to_owned);
    if response.metadata().contains_key(RETRIES_UPDATES) {
        forward(events, Event::Input(Input::MasterRetriesUpdates(session))).await?;
    }
    let mut messages = response.into_inner();
    let mut revalidation = None;
    loop {
        let message = proffer_http::timeout(timeout, messages.message()).await;
        let message = message
            .map_err(|_| Disconnect::unreachable(format!("received no message from the master for {timeout:?}")))??;
        let mut message = message.ok_or_else(|| Disconnect::unreachable("the master closed the stream"))?;
        if let Some(body) = message.body.take() {
            let Some(body) = intercept(body) else { continue };
            message.body = Some(body);
        }
        match message.body {
            // Apply the policy before the next message, which may launch a task that the policy must protect.
            Some(master_message::Body::Access(policy)) => {
                identity.access().update(policy).await;
                continue;
            }
            Some(master_message::Body::NextKey(next)) => {
                identity.renew(channel.clone(), &next.pin).await;
                continue;
            }
            Some(master_message::Body::Ping(Ping {
                now_ms: Some(now_ms), ..
            })) => identity.access().set_master_time(now_ms),
            _ => {}
        }
        if let Some(master_message::Body::Registered(registration)) = &message.body {
            *registered = true;
            let agent_id = registration.agent_id.value.clone();
            revalidation.get_or_insert_with(|| identity.access().revalidation().use_master(channel.clone(), agent_id));
            if let Some(master_cluster) = master_cluster.clone() {
                *cluster = Some(master_cluster.clone());
                forward(events, Event::Input(Input::Cluster(master_cluster))).await?;
            }
            let interval = Duration::try_from_secs_f64(registration.ping_interval_seconds).unwrap_or(REGISTER_TIMEOUT);
            timeout = (interval * 3).clamp(Duration::from_secs(1), Duration::from_secs(3600));
        }
        forward(events, Event::Input(Input::Message(session, message))).await?;
    }
}

async fn forward(events: &mpsc::Sender<Event>, event: Event) -> Result<(), Disconnect> {
    let sent = events.send(event).await;
    sent.map_err(|_| Disconnect::unreachable("the agent is stopping"))
}

impl Disconnect {
    fn unreachable(reason: impl Into<String>) -> Self {
        Disconnect {
            failure: MasterFailure::Unreachable,
            reason: reason.into(),
        }
    }
}

impl From<tonic::Status> for Disconnect {
    fn from(status: tonic::Status) -> Self {
        Disconnect {
            failure: MasterFailure::from_status(&status),
            reason: format!("{}: {}", status.code(), status.message()),
        }
    }
}
