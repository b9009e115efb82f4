//! A framework's subscription to the leading master: its event stream and its calls.
//!
//! This is the low-level API. It does not acknowledge, reconcile or resubscribe. See [`crate::run`] for the high-level
//! API.

use std::time::Duration;

use futures_util::Stream;
use futures_util::future::BoxFuture;
use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::v1::FrameworkInfo;
use proffer_proto::v1::scheduler::event::{self, Subscribed};
use proffer_proto::v1::scheduler::{Call, Event, call};
use tokio::time::Instant;
use tonic::Streaming;

use crate::call_backlog::CallBacklog;
use crate::calls::{CallError, Calls, STREAM_ID_METADATA};
use crate::cluster_channel::MasterChannel;
use crate::masters::{Masters, leader_of};

/// The heartbeat interval that applies if the master specifies none.
const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
const HEARTBEATS_MISSED_MAX: u32 = 5;
/// The size limit of an event. For comparison, an OFFERS event for 10,000 agents is about 5 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The text that masters send to a removed framework. As in Mesos, there is no error code for this.
pub(crate) const REMOVED_MESSAGE: &str = "Framework has been removed";

/// The master rejected the subscription, and retrying will not help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("subscription rejected: {0}")]
pub struct SubscribeRejected(pub String);

impl SubscribeRejected {
    /// Returns true if the framework was removed. Its id can never be used again.
    pub fn is_removed(&self) -> bool {
        self.0.contains(REMOVED_MESSAGE)
    }
}

/// The subscription ended. The framework may subscribe again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("subscription ended: {0}")]
pub struct Disconnected(pub String);

/// Subscribes a framework to the leading master. Waits indefinitely for a leader.
///
/// To fail over to a new scheduler process, set the framework's id in its info.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use proffer_sdk::{Framework, Masters, connect};
///
/// let masters: Masters = "127.0.0.1:5050".parse()?;
/// let (mut events, calls) = connect(&masters, Framework::new("listener")).await?;
/// loop {
///     let event = events.next().await?;
///     if let Some(offers) = event.offers {
///         calls.decline(offers.offers.into_iter().map(|offer| offer.id).collect(), None).await?;
///     }
/// }
/// # }
/// ```
pub async fn connect(
    masters: &Masters,
    framework: impl Into<FrameworkInfo>,
) -> Result<(Events, Calls), SubscribeRejected> {
    let subscribe = call::Subscribe {
        framework_info: framework.into(),
        ..Default::default()
    };
    connect_with(masters, subscribe).await
}

/// Like [`connect`], with suppressed roles and offer constraints.
pub async fn connect_with(masters: &Masters, subscribe: call::Subscribe) -> Result<(Events, Calls), SubscribeRejected> {
    Connector::new(masters.clone()).connect(subscribe).await
}

/// Finds the leading master and subscribes to it. It remembers the last leader between subscriptions.
#[derive(Debug)]
pub(crate) struct Connector {
    masters: Masters,
    search: LeaderSearch,
}

impl Connector {
    pub(crate) fn new(masters: Masters) -> Self {
        Connector {
            search: LeaderSearch::new(masters.addresses().to_vec(), SearchPolicy::LOW_LATENCY),
            masters,
        }
    }

    /// Tries the masters until the leader accepts or rejects the subscription. Cancel safe: the next call resumes the
    /// search.
    // Boxed, so that the future is compiled once in this crate instead of in every crate that awaits it.
    pub(crate) fn connect(
        &mut self,
        subscribe: call::Subscribe,
    ) -> BoxFuture<'_, Result<(Events, Calls), SubscribeRejected>> {
        Box::pin(async move {
            let call = Call {
                framework_id: subscribe.framework_info.id.clone(),
                r#type: Some(call::Type::Subscribe.into()),
                subscribe: Some(Box::new(subscribe)),
                ..Default::default()
            };
            loop {
                self.search.set_masters(self.masters.known_addresses());
                let address = self.search.next_candidate();
                let failed = match self.subscribe_at(&address, call.clone()).await {
                    Ok(subscription) => {
                        self.search.found(&address);
                        return Ok(subscription);
                    }
                    Err(Failure::Rejected(text)) => return Err(SubscribeRejected(text)),
                    Err(Failure::TryNext(failed, reason)) => {
                        tracing::debug!(
                            master = address,
                            ?failed,
                            why = reason,
                            "failed to subscribe at this master"
                        );
                        failed
                    }
                };
                tokio::time::sleep(self.search.failed(failed)).await;
            }
        })
    }

    async fn subscribe_at(&self, address: &str, call: Call) -> Result<(Events, Calls), Failure> {
        let channel = self
            .masters
            .open_channel(address, self.search.connect_timeout())
            .await
            .map_err(|error| Failure::TryNext(MasterFailure::Unreachable, error.reason))?;
        // The response waits for one registry commit.
        let subscribed = tokio::time::timeout(self.search.response_timeout(), subscribe(channel, call)).await;
        subscribed.unwrap_or_else(|_| {
            let reason = "SUBSCRIBE timed out".to_owned();
            Err(Failure::TryNext(MasterFailure::TimedOut, reason))
        })
    }
}

enum Failure {
    Rejected(String),
    TryNext(MasterFailure, String),
}

impl Failure {
    fn from_status(status: &tonic::Status) -> Self {
        match (CallError::from_status(status), status.code()) {
            (CallError::Rejected(text), _) | (CallError::NotSubscribed(text), tonic::Code::FailedPrecondition) => {
                Failure::Rejected(text)
            }
            (error, _) => Failure::TryNext(MasterFailure::NotLeader(leader_of(status)), error.to_string()),
        }
    }

    fn broken(reason: impl Into<String>) -> Self {
        Failure::TryNext(MasterFailure::NotLeader(None), reason.into())
    }
}

async fn subscribe(channel: MasterChannel, call: Call) -> Result<(Events, Calls), Failure> {
    let mut client = SchedulerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let opened = client.subscribe(call).await;
    let response = opened.map_err(|status| Failure::from_status(&status))?;
    let stream_id = response.metadata().get(STREAM_ID_METADATA).cloned();
    let mut stream = response.into_inner();
    let first = stream.message().await.map_err(|status| Failure::from_status(&status))?;
    let first = first.ok_or_else(|| Failure::broken("the stream ended before SUBSCRIBED"))?;
    if let Some(error) = first.error {
        return Err(Failure::Rejected(error.message));
    }
    let subscribed = first.subscribed.clone();
    let subscribed = subscribed.ok_or_else(|| Failure::broken("the first event is not SUBSCRIBED"))?;
    let stream_id = stream_id.ok_or_else(|| Failure::broken(format!("the response lacks `{STREAM_ID_METADATA}`")))?;
    let calls = Calls::new(client, stream_id, subscribed.framework_id.clone());
    Ok((Events::new(stream, *subscribed, first, calls.backlog()), calls))
}

/// The event stream of one subscription. The first event is SUBSCRIBED.
///
/// The stream ends when the connection breaks or five consecutive heartbeats are missed.
///
/// It yields no events while 8,192 of the subscription's calls are unanswered, so that a framework cannot queue calls
/// faster than the master handles them.
#[derive(Debug)]
pub struct Events {
    stream: Streaming<Event>,
    subscribed: Subscribed,
    first: Option<Event>,
    heartbeat_timeout: Duration,
    deadline: Instant,
    backlog: CallBacklog,
    /// While the backlog is full: its last observed progress, and the deadline for more.
    stall: Option<(usize, Instant)>,
}

impl Events {
    fn new(stream: Streaming<Event>, subscribed: Subscribed, first: Event, backlog: CallBacklog) -> Self {
        let interval = subscribed
            .heartbeat_interval_seconds
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .filter(|interval| !interval.is_zero())
            .unwrap_or(DEFAULT_HEARTBEAT_INTERVAL);
        let heartbeat_timeout = interval * HEARTBEATS_MISSED_MAX;
        Events {
            stream,
            subscribed,
            first: Some(first),
            heartbeat_timeout,
            deadline: Instant::now() + heartbeat_timeout,
            backlog,
            stall: None,
        }
    }

    /// Returns the master's response to SUBSCRIBE.
    pub fn subscribed(&self) -> &Subscribed {
        &self.subscribed
    }

    /// Returns the next event, including heartbeats. Cancel safe.
    pub async fn next(&mut self) -> Result<Event, Disconnected> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        self.wait_for_backlog_capacity().await?;
        let event = match tokio::time::timeout_at(self.deadline, self.stream.message()).await {
            Ok(Ok(Some(event))) => event,
            Ok(Ok(None)) => return Err(Disconnected("the master closed the stream".into())),
            Ok(Err(status)) => return Err(Disconnected(format!("{:?}: {}", status.code(), status.message()))),
            Err(_) => {
                return Err(Disconnected(format!(
                    "no heartbeat from the master in {} seconds",
                    self.heartbeat_timeout.as_secs_f64()
                )));
            }
        };
        self.deadline = Instant::now() + self.heartbeat_timeout;
        Ok(event)
    }

    /// Waits while too many calls are unanswered. Heartbeats are not read meanwhile, so responses to calls prove
    /// instead that the master is alive.
    async fn wait_for_backlog_capacity(&mut self) -> Result<(), Disconnected> {
        while self.backlog.is_full() {
            let (progress, now) = (self.backlog.progress(), Instant::now());
            let deadline = match self.stall {
                Some((seen, deadline)) if seen == progress => deadline,
                _ => now + self.heartbeat_timeout,
            };
            if deadline <= now {
                let seconds = self.heartbeat_timeout.as_secs_f64();
                return Err(Disconnected(format!(
                    "the master has not responded to any call for {seconds} seconds"
                )));
            }
            self.stall = Some((progress, deadline));
            // The loop checks the deadline.
            let _ = tokio::time::timeout_at(deadline, self.backlog.wait_for_capacity()).await;
        }
        if self.stall.take().is_some() {
            self.deadline = Instant::now() + self.heartbeat_timeout;
        }
        Ok(())
    }

    /// Converts this into a stream that ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, Disconnected>> + Send {
        futures_util::stream::unfold(Some(self), |events| async move {
            let mut events = events?;
            match events.next().await {
                Ok(event) => Some((Ok(event), Some(events))),
                Err(disconnected) => Some((Err(disconnected), None)),
            }
        })
    }
}

pub(crate) fn is_heartbeat(event: &Event) -> bool {
    event.r#type() == event::Type::Heartbeat
}
