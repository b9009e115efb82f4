//! Registry fixtures: recorded work directories of released masters, which every later version must open.
//!
//! `tests/fixtures/registry-level-N` comes from the last release with registry level N. `work/` has the files of the
//! killed master, and `expected.json` its state. The log is preallocated, so files are stored without trailing zeros,
//! and `sizes.json` has their real sizes. `proffer-harness record` creates a fixture.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::internal::api::agent_link_client::AgentLinkClient;
use proffer_proto::internal::link::{AgentMessage, Pong, Register, Rejected, agent_message, master_message};
use proffer_proto::resources::{Reservation, Resources};
use proffer_proto::secrets;
use proffer_proto::v1::maintenance::{Schedule, Window};
use proffer_proto::v1::quota::QuotaConfig;
use proffer_proto::v1::{
    AgentId, AgentInfo, FrameworkInfo, MachineId, Unavailability, WeightInfo, agent_info, master, value,
};
use proffer_sdk::operator::{AccessClient, OperatorClient, TaskBounds};
use proffer_sdk::state::State;
use proffer_sdk::{Framework, Masters, connect};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;

use crate::until;

/// A failover timeout that never expires in a test.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// A failover timeout that has expired in every later test, but not before the recorded master is killed.
const SHORT: Duration = Duration::from_secs(30);

/// The recorded namespace of the framework state store.
pub const NAMESPACE: &str = "recorded";

/// The name of the secret that is recorded.
pub const SECRET: &str = "recorded/password";

/// The permissions of the recorded principal.
pub fn grants() -> Grants {
    Grants {
        rights: vec![Grant {
            right: Right::Run.into(),
            roles: vec!["recorded".to_owned()],
        }],
        users: vec!["nobody".to_owned()],
        namespaces: vec![NAMESPACE.to_owned()],
    }
}

/// The state that a fixture must contain.
#[derive(Debug, Serialize, Deserialize)]
pub struct Expected {
    /// The version of the master.
    pub version: String,
    pub cluster: String,
    pub frameworks: Vec<RecordedFramework>,
    pub agents: Vec<RecordedAgent>,
    /// Since level 2: the entries in the namespace `recorded` of the framework state store.
    #[serde(default)]
    pub state: BTreeMap<String, String>,
    /// Since level 2: the host names with scheduled maintenance.
    #[serde(default)]
    pub scheduled: Vec<String>,
    /// Since level 3: the roles that an operator has configured.
    #[serde(default)]
    pub roles: Vec<RecordedRole>,
    /// Since level 4: the token of the principal `recorded`. The cluster then requires authentication, and has the
    /// secret [`SECRET`].
    #[serde(default)]
    pub token: Option<String>,
}

/// A role of the recorded registry.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordedRole {
    pub name: String,
    pub weight: f64,
    /// Its CPU quota limit.
    pub cpus_max: f64,
    /// The CPUs reserved for it on the agent `steady`.
    pub cpus_reserved: f64,
    /// Since level 5: its task bound for `disk`.
    #[serde(default)]
    pub disk_max: Option<f64>,
}

/// A framework of the recorded registry.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordedFramework {
    /// The name describes its purpose in the fixture.
    pub name: String,
    pub id: String,
    pub state: FrameworkState,
}

/// The state of a recorded framework.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FrameworkState {
    /// Subscribed until the master was killed.
    Connected,
    /// Disconnected. Its failover deadline lies between these Unix times.
    Away { from_ms: i64, until_ms: i64 },
    /// Removed. Its id is never reused, and it cannot resubscribe.
    Completed,
}

/// An agent of the recorded registry.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecordedAgent {
    /// The host name describes its purpose in the fixture.
    pub hostname: String,
    pub id: String,
    pub state: AgentState,
}

/// The state of a recorded agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentState {
    /// Connected until the master was killed.
    Admitted,
    /// Marked unreachable; it may re-register.
    Unreachable,
    /// Marked gone; it may not re-register.
    Gone,
    /// Since level 2: connected, but excluded from offers.
    Deactivated,
}

/// A recorded work directory.
#[derive(Debug)]
pub struct Fixture {
    directory: PathBuf,
    pub expected: Expected,
}

impl Fixture {
    /// Loads the fixture of a registry level.
    pub fn of_level(level: u32) -> anyhow::Result<Self> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/registry-level-{level}"));
        let expected = read_json(&directory.join("expected.json"))?;
        Ok(Fixture { directory, expected })
    }

    /// Restores the work directory.
    pub fn restore(&self, into: &Path) -> anyhow::Result<()> {
        let sizes: BTreeMap<PathBuf, u64> = read_json(&self.directory.join("sizes.json"))?;
        for (name, size) in sizes {
            let (from, to) = (self.directory.join("work").join(&name), into.join(&name));
            fs::create_dir_all(to.parent().context("a file has a directory")?)?;
            fs::copy(&from, &to).with_context(|| format!("cannot copy {}", from.display()))?;
            File::options().write(true).open(&to)?.set_len(size)?;
        }
        Ok(())
    }
}

/// Records a fixture: runs a released master, populates its registry, kills it, and copies its files.
pub async fn record(program: &Path, into: &Path) -> anyhow::Result<()> {
    ensure!(!into.exists(), "{} exists", into.display());
    let directory = tempfile::Builder::new()
        .prefix("proffer-record-")
        .tempdir_in("/var/tmp")?;
    let work = directory.path().join("work");
    let mut args = vec![format!("--work-dir={}", work.display())];
    args.extend(
        [
            "--listen=127.0.0.1:0",
            "--cluster=recorded",
            // Part of the registry is then in a snapshot, and the rest in the log.
            "--snapshot-entries=3",
            "--agent-ping-interval=100ms",
            "--agent-ping-misses=2",
        ]
        .map(str::to_owned),
    );
    let mut master = LocalProcess::start(ProcessSpec {
        name: "master".to_owned(),
        program: program.to_owned(),
        args,
        environment: Vec::new(),
        directory: directory.path().to_owned(),
    })?;
    let address = master.address(crate::DEADLINE).await?;
    let (expected, streams) = populate(&address).await?;
    master.kill();
    drop(streams);
    let mut sizes = BTreeMap::new();
    keep(&work, Path::new(""), &into.join("work"), &mut sizes)?;
    fs::write(into.join("sizes.json"), serde_json::to_vec_pretty(&sizes)?)?;
    fs::write(into.join("expected.json"), serde_json::to_vec_pretty(&expected)?)?;
    Ok(())
}

/// Creates agents and frameworks in every registry state. The returned guard keeps their streams open.
async fn populate(address: &str) -> anyhow::Result<(Expected, impl Sized)> {
    let masters: Masters = address.parse()?;
    let mut operator = OperatorClient::new(masters.clone());
    let mut agents = Vec::new();
    let mut agent = |hostname: &str, id: &AgentId, state| {
        let (hostname, id) = (hostname.to_owned(), id.value.clone());
        agents.push(RecordedAgent { hostname, id, state });
    };
    let mut frameworks = Vec::new();
    let mut framework = |name: &str, info: &FrameworkInfo, state| {
        let (name, id) = (name.to_owned(), info.id.clone().unwrap_or_default().value);
        frameworks.push(RecordedFramework { name, id, state });
    };

    let steady = attach(address, agent_info("steady", None)).await?;
    agent("steady", &steady.id, AgentState::Admitted);
    let (kept, _, kept_events) = subscribe(&masters, Framework::new("kept").failover_timeout(CENTURY)).await?;
    framework("kept", &kept, FrameworkState::Connected);

    let marked = attach(address, agent_info("marked", None)).await?;
    operator
        .submit(master::Call {
            r#type: Some(master::call::Type::MarkAgentGone.into()),
            mark_agent_gone: Some(master::call::MarkAgentGone {
                agent_id: marked.id.clone(),
            }),
            ..Default::default()
        })
        .await?;
    agent("marked", &marked.id, AgentState::Gone);

    let (ended, calls, _events) = subscribe(&masters, Framework::new("ended").failover_timeout(CENTURY)).await?;
    calls.teardown().await?;
    framework("ended", &ended, FrameworkState::Completed);

    let lost = attach(address, agent_info("lost", None)).await?;
    agent("lost", &lost.id, AgentState::Unreachable);
    drop(lost);
    // An unreachable agent is not listed.
    let others = [steady.id.clone()];
    until("the lost agent to be unreachable", async || {
        let listed = operator.get_agents().await?.agents;
        Ok(listed
            .iter()
            .map(|agent| agent.agent_info.id.clone().unwrap_or_default())
            .eq(others.clone()))
    })
    .await?;

    for (name, timeout) in [("away", CENTURY), ("overdue", SHORT)] {
        let (info, calls, events) = subscribe(&masters, Framework::new(name).failover_timeout(timeout)).await?;
        let left = now_ms();
        drop((calls, events));
        let id = info.id.clone();
        until("the framework to be disconnected", async || {
            let frameworks = operator.get_frameworks().await?.frameworks;
            let known = frameworks.iter().find(|known| known.framework_info.id == id);
            Ok(known.is_some_and(|known| !known.connected))
        })
        .await?;
        let span = timeout.as_millis() as i64;
        let state = FrameworkState::Away {
            from_ms: left + span,
            until_ms: now_ms() + span,
        };
        framework(name, &info, state);
    }
    let resting = attach(address, agent_info("resting", None)).await?;
    operator.deactivate_agent(resting.id.clone()).await?;
    agent("resting", &resting.id, AgentState::Deactivated);
    let scheduled = vec!["planned".to_owned()];
    operator.update_maintenance_schedule(schedule(&scheduled)).await?;
    let state = BTreeMap::from([("key".to_owned(), "value".to_owned())]);
    let namespace = State::of(masters.clone(), NAMESPACE);
    for (key, value) in &state {
        namespace.put(key, value.clone()).await?;
    }
    let role = RecordedRole {
        name: "recorded".to_owned(),
        weight: 2.5,
        cpus_max: 1.5,
        cpus_reserved: 0.5,
        disk_max: Some(100.0),
    };
    set_role(&mut operator, &role, &steady.id).await?;
    let token = AccessClient::new(masters.clone())
        .add("recorded", grants(), Some(CENTURY))
        .await?;
    State::of(masters.clone(), secrets::NAMESPACE)
        .put(SECRET, "swordfish")
        .await?;

    let completed = operator.get_frameworks().await?.completed_frameworks;
    ensure!(completed.len() == 1, "{completed:?}");
    let version = operator.get_master().await?.master_info.and_then(|info| info.version);
    let expected = Expected {
        version: version.context("the master tells its version")?,
        cluster: "recorded".to_owned(),
        frameworks,
        agents,
        state,
        scheduled,
        roles: vec![role],
        token: Some(token),
    };
    Ok((expected, (steady, resting, kept_events)))
}

async fn set_role(operator: &mut OperatorClient, role: &RecordedRole, agent: &AgentId) -> anyhow::Result<()> {
    let weight = WeightInfo {
        role: Some(role.name.clone()),
        weight: role.weight,
    };
    operator.update_weights(vec![weight]).await?;
    let limit = value::Scalar { value: role.cpus_max };
    let quota = QuotaConfig {
        role: role.name.clone(),
        limits: [("cpus".to_owned(), limit)].into(),
        ..QuotaConfig::default()
    };
    operator.update_quota(vec![quota], false).await?;
    let mut bounds = TaskBounds::default();
    bounds.disk_max = role.disk_max;
    let by_role = [(role.name.clone(), bounds)].into();
    operator.update_task_bounds(by_role, Default::default()).await?;
    let reserved = Resources::parse(&format!("cpus:{}", role.cpus_reserved))?.reserve(&Reservation {
        role: role.name.clone(),
        dynamic: true,
        ..Reservation::default()
    });
    let reserve = master::Call {
        r#type: Some(master::call::Type::ReserveResources.into()),
        reserve_resources: Some(master::call::ReserveResources {
            agent_id: agent.clone(),
            resources: reserved.to_wire(),
            source: Vec::new(),
        }),
        ..Default::default()
    };
    operator.submit(reserve).await?;
    Ok(())
}

fn schedule(machines: &[String]) -> Schedule {
    let machine = |hostname: &String| MachineId {
        hostname: Some(hostname.clone()),
        ip: None,
    };
    Schedule {
        windows: vec![Window {
            machine_ids: machines.iter().map(machine).collect(),
            unavailability: Unavailability::default(),
        }],
    }
}

/// A registered mock agent that answers pings until it is dropped.
#[derive(Debug)]
pub struct MockAgent {
    pub id: AgentId,
    answering: JoinHandle<()>,
}

impl Drop for MockAgent {
    fn drop(&mut self) {
        self.answering.abort();
    }
}

/// The master's rejection of an agent's registration.
#[derive(Debug, thiserror::Error)]
#[error("the master rejects the agent: {}", .0.message)]
pub struct AgentRejected(pub Rejected);

/// Describes an agent. With an id, it re-registers.
pub fn agent_info(hostname: &str, id: Option<&str>) -> AgentInfo {
    let resources = Resources::parse("cpus:2;mem:1024").map(|resources| resources.to_wire());
    AgentInfo {
        hostname: hostname.to_owned(),
        resources: resources.unwrap_or_default(),
        id: id.map(|value| AgentId {
            value: value.to_owned(),
        }),
        ..Default::default()
    }
}

/// Registers an agent.
pub async fn attach(address: &str, info: AgentInfo) -> anyhow::Result<MockAgent> {
    let line = crate::credential::connect_as_administrator(address).await?;
    let (outbound, sending) = mpsc::channel(16);
    let register = Register {
        protocol: 1,
        agent: info,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        // The master reserves nothing on an agent without this capability.
        capabilities: vec![agent_info::Capability {
            r#type: Some(agent_info::capability::Type::AgentOperationFeedback.into()),
        }],
        ..Default::default()
    };
    outbound.send(message(agent_message::Body::Register(register))).await?;
    let stream = AgentLinkClient::new(line).attach(ReceiverStream::new(sending)).await?;
    let mut stream = stream.into_inner();
    let first = tokio::time::timeout(crate::DEADLINE, stream.message()).await??;
    let id = match first.and_then(|first| first.body) {
        Some(master_message::Body::Registered(registered)) => registered.agent_id,
        Some(master_message::Body::Rejected(rejected)) => return Err(AgentRejected(rejected).into()),
        other => bail!("the master answers Register with {other:?}"),
    };
    let answering = tokio::spawn(async move {
        while let Ok(Some(heard)) = stream.message().await {
            let Some(master_message::Body::Ping(ping)) = heard.body else {
                continue;
            };
            let pong = Pong {
                sequence: ping.sequence,
                usage: None,
            };
            if outbound.send(message(agent_message::Body::Pong(pong))).await.is_err() {
                return;
            }
        }
    });
    Ok(MockAgent { id, answering })
}

async fn subscribe(
    masters: &Masters,
    framework: Framework,
) -> anyhow::Result<(FrameworkInfo, proffer_sdk::Calls, proffer_sdk::Events)> {
    let mut info = framework.user("nobody").build();
    let connected = tokio::time::timeout(crate::DEADLINE, connect(masters, info.clone())).await;
    let (events, calls) = connected.context("no subscription in time")??;
    info.id = Some(calls.framework_id().clone());
    Ok((info, calls, events))
}

fn message(body: agent_message::Body) -> AgentMessage {
    AgentMessage { body: Some(body) }
}

/// Copies the files of `work` without their trailing zeros.
fn keep(work: &Path, below: &Path, into: &Path, sizes: &mut BTreeMap<PathBuf, u64>) -> anyhow::Result<()> {
    fs::create_dir_all(into.join(below))?;
    for entry in fs::read_dir(work.join(below))? {
        let entry = entry?;
        let name = below.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            keep(work, &name, into, sizes)?;
            continue;
        }
        let bytes = fs::read(entry.path())?;
        let length = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        fs::write(into.join(&name), &bytes[..length])?;
        sizes.insert(name, bytes.len() as u64);
    }
    Ok(())
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(serde_json::from_slice(&bytes)?)
}

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as i64
}
