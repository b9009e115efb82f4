//! An executor's subscription to its agent.

use std::path::Path;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proffer_proto::api::executor_client::ExecutorClient;
use proffer_proto::v1::executor::event::Subscribed;
use proffer_proto::v1::executor::{Call, Event, call};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use super::options::Options;
use crate::connection::MESSAGE_BYTES_MAX;
use crate::{masters, platform};

/// The timeout for connecting and receiving SUBSCRIBED.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time without any event after which the subscription counts as broken: five heartbeat intervals.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(150);

#[derive(Debug)]
pub(super) enum Failure {
    /// Retrying will not help.
    Rejected(String),
    Unavailable(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let text = format!("{:?}: {}", status.code(), status.message());
        match status.code() {
            Code::InvalidArgument
            | Code::OutOfRange
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::Unimplemented => Failure::Rejected(text),
            _ => Failure::Unavailable(text),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Calls {
    client: ExecutorClient<Channel>,
    options: Options,
}

#[derive(Debug)]
pub(super) struct Events(Streaming<Event>);

pub(super) async fn subscribe(
    options: &Options,
    subscribe: call::Subscribe,
) -> Result<(Subscribed, Events, Calls), Failure> {
    let attempt = async {
        let mut calls = Calls {
            client: ExecutorClient::new(channel(options).await?).max_decoding_message_size(MESSAGE_BYTES_MAX),
            options: options.clone(),
        };
        let call = Call {
            subscribe: Some(subscribe),
            ..calls.call(call::Type::Subscribe)
        };
        let request = calls.request(call)?;
        let mut events = Events(calls.client.subscribe(request).await?.into_inner());
        let first = events.next().await?;
        let subscribed = first.subscribed;
        let subscribed = subscribed.ok_or_else(|| {
            Failure::Unavailable("the agent's first event on the subscription is not SUBSCRIBED".into())
        })?;
        Ok((subscribed, events, calls))
    };
    let result = tokio::time::timeout(TIMEOUT, attempt).await;
    result.unwrap_or_else(|_| {
        Err(Failure::Unavailable(
            "the agent did not respond to SUBSCRIBE in time".into(),
        ))
    })
}

async fn channel(options: &Options) -> Result<Channel, Failure> {
    match &options.socket {
        Some(path) => unix_channel(path).await,
        None => masters::open(&options.agent, "agent", TIMEOUT, None)
            .await
            .map_err(|error| error.reason),
    }
    .map_err(Failure::Unavailable)
}

async fn unix_channel(path: &Path) -> Result<Channel, String> {
    let failed = |error: tonic::transport::Error| format!("{}: {}", path.display(), masters::root_cause(&error));
    let socket_path = path.to_owned();
    let dial = move |_| {
        let path = socket_path.clone();
        async move { platform::connect_unix(&path).await.map(TokioIo::new) }
    };
    // The URI is a placeholder.
    let endpoint = Endpoint::from_static("http://agent");
    proffer_http::channel::open_by(endpoint, dial).await.map_err(failed)
}

impl Calls {
    /// Builds a call without a payload.
    pub(super) fn call(&self, kind: call::Type) -> Call {
        Call {
            executor_id: self.options.executor_id.clone(),
            framework_id: self.options.framework_id.clone(),
            r#type: Some(kind.into()),
            ..Default::default()
        }
    }

    /// Sends any call except SUBSCRIBE. `Ok` means that the agent has persisted it.
    pub(super) async fn submit(&self, call: Call) -> Result<(), Failure> {
        self.client.clone().submit(self.request(call)?).await?;
        Ok(())
    }

    fn request(&self, call: Call) -> Result<Request<Call>, Failure> {
        let mut request = Request::new(call);
        let bearer = format!("Bearer {}", self.options.token).parse();
        let bearer = bearer.map_err(|_| Failure::Rejected("the executor token is not a valid header value".into()))?;
        request.metadata_mut().insert("authorization", bearer);
        Ok(request)
    }
}

impl Events {
    /// Returns the next event, including heartbeats. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Event, Failure> {
        match tokio::time::timeout(HEARTBEAT_TIMEOUT, self.0.message()).await {
            Ok(Ok(Some(event))) => Ok(event),
            Ok(Ok(None)) => Err(Failure::Unavailable("the agent closed the stream".into())),
            Ok(Err(status)) => Err(status.into()),
            Err(_) => Err(Failure::Unavailable(format!(
                "no heartbeat from the agent in {} s",
                HEARTBEAT_TIMEOUT.as_secs()
            ))),
        }
    }
}
