//! Shared helpers of the master's integration tests.

use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_identity::{Authority, Kind, Purpose, Token};
use proffer_master::access::keys;
use proffer_master::{Config, Server};
use proffer_proto::api::operator_client::OperatorClient;
use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::internal::api::agent_link_client::AgentLinkClient;
use proffer_proto::v1::scheduler::{Call, Event, call, event};
use proffer_proto::v1::{self, FrameworkId, FrameworkInfo};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// The cluster key of all tests.
const KEY: &str = include_str!("../../../support/identity/fixtures/cluster.key");

pub(crate) fn authority() -> Authority {
    Authority::from_pem(KEY).expect("the fixture is a key")
}

/// The administrator's token.
static TOKEN: LazyLock<String> = LazyLock::new(|| {
    let authority = authority();
    let ends = SystemTime::now() + Duration::from_secs(3600);
    let ends = ends.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
    let id = ends.to_be_bytes();
    let secret = authority.derive(Purpose::Administrators).secret(&id);
    Token::new(Kind::Administrator, authority.pin(), id, secret).to_string()
});

/// Returns the administrator's HTTP Basic credentials, as Mesos frameworks send them.
pub(crate) fn basic() -> String {
    format!("Basic {}", STANDARD.encode(format!("admin:{}", *TOKEN)))
}

/// A gRPC channel that authenticates as the administrator.
pub(crate) type Line = InterceptedService<Channel, fn(Request<()>) -> Result<Request<()>, Status>>;

pub(crate) fn identified(channel: Channel) -> Line {
    InterceptedService::new(channel, |mut request| {
        let header = format!("Bearer {}", *TOKEN).parse();
        let header = header.map_err(|_| Status::internal("a token is ASCII"))?;
        request.metadata_mut().insert("authorization", header);
        Ok(request)
    })
}

/// Returns the configuration of a master that uses the test key.
pub(crate) fn config(directory: &Path) -> anyhow::Result<Config> {
    give_key(directory)?;
    Ok(Config::in_directory(directory))
}

pub(crate) fn give_key(work_directory: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(work_directory)?;
    Ok(keys::write(&work_directory.join(keys::FILE), &authority())?)
}

/// Starts a master on an ephemeral port.
pub(crate) async fn master(directory: &Path) -> anyhow::Result<Server> {
    Server::start(config(directory)?).await
}

pub(crate) async fn connect(server: &Server) -> anyhow::Result<Line> {
    connect_to(&server.address().to_string()).await
}

pub(crate) async fn connect_to(address: &str) -> anyhow::Result<Line> {
    let endpoint = Channel::from_shared(format!("http://{address}"))?;
    Ok(identified(endpoint.connect().await?))
}

pub(crate) async fn scheduler(server: &Server) -> anyhow::Result<SchedulerClient<Line>> {
    Ok(SchedulerClient::new(connect(server).await?))
}

pub(crate) async fn operator(server: &Server) -> anyhow::Result<OperatorClient<Line>> {
    Ok(OperatorClient::new(connect(server).await?))
}

pub(crate) async fn link(server: &Server) -> anyhow::Result<AgentLinkClient<Line>> {
    Ok(AgentLinkClient::new(connect(server).await?))
}

pub(crate) fn framework(name: &str, failover_timeout: f64) -> FrameworkInfo {
    FrameworkInfo {
        user: "nobody".to_owned(),
        name: name.to_owned(),
        failover_timeout: Some(failover_timeout),
        roles: vec!["test".to_owned()],
        capabilities: vec![v1::framework_info::Capability {
            r#type: Some(v1::framework_info::capability::Type::MultiRole as i32),
        }],
        ..FrameworkInfo::default()
    }
}

pub(crate) fn subscribe(info: FrameworkInfo) -> Call {
    Call {
        framework_id: info.id.clone(),
        r#type: Some(call::Type::Subscribe as i32),
        subscribe: Some(Box::new(call::Subscribe {
            framework_info: info,
            ..call::Subscribe::default()
        })),
        ..Call::default()
    }
}

/// A subscribed framework.
#[derive(Debug)]
pub(crate) struct Subscribed {
    pub(crate) id: FrameworkId,
    pub(crate) stream_id: String,
    pub(crate) events: Streaming<Event>,
}

pub(crate) async fn subscribed(client: &mut SchedulerClient<Line>, info: FrameworkInfo) -> Result<Subscribed, Status> {
    let response = client.subscribe(subscribe(info)).await?;
    let stream_id = response
        .metadata()
        .get("mesos-stream-id")
        .map(|id| id.to_str().unwrap_or_default().to_owned());
    let mut events = response.into_inner();
    let first = next(&mut events).await?;
    let id = first
        .filter(|event| event.r#type() == event::Type::Subscribed)
        .and_then(|event| event.subscribed)
        .map(|subscribed| subscribed.framework_id);
    Ok(Subscribed {
        id: id.ok_or_else(|| Status::internal("the first event is not SUBSCRIBED"))?,
        stream_id: stream_id.ok_or_else(|| Status::internal("there is no mesos-stream-id"))?,
        events,
    })
}

pub(crate) async fn next(events: &mut Streaming<Event>) -> Result<Option<Event>, Status> {
    let next = tokio::time::timeout(PATIENCE, events.message()).await;
    next.map_err(|_| Status::deadline_exceeded("no event came"))?
}

/// Wraps a call in a request with the stream id.
pub(crate) fn on_stream(stream_id: &str, call: Call) -> Request<Call> {
    let mut request = Request::new(call);
    if let Ok(value) = stream_id.parse() {
        request.metadata_mut().insert("mesos-stream-id", value);
    }
    request
}
