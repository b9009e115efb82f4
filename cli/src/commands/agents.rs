//! `proffer agents`: lists, drains, deactivates and removes agents.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use proffer_control_api::services::ServiceStatus;
use proffer_proto::v1::master::call::Ask;
use proffer_proto::v1::master::response::GetAgents;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{AgentId, AgentInfo, Attribute, DrainState, Task, TimeInfo};
use proffer_sdk::operator::OperatorClient;
pub(crate) use proffer_sdk::operator::agent_address as address;
use serde::Serialize;

use super::maintenance_guard::needs_ordered_drain;
use super::resources::{self, Range, ResourcesField, Totals, TypedValue};
use super::{ClusterArgs, OrFail, OutputArgs, abbreviated_list, describe_ambiguity, print_list};
use crate::exit::{Failure, FailureKind};
use crate::output::{Formatted, OptionalText, columns, optional};
use crate::times::age;

/// The interval at which a drain asks why tasks have not stopped. It prints one reason for each.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(10);
use crate::times::format_time;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AgentsCommand {
    /// Stop all tasks on an agent and stop offering its resources.
    Drain {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Agent: its id, a unique prefix of the id, or its host name.
        agent: String,
        /// Deadline in seconds. Instances that still wait for a replacement or for their turn are then killed, even if
        /// that breaks `minimum_healthy` or a quorum. It also limits each task's grace period.
        #[arg(long, value_name = "DURATION", value_parser = crate::times::parse_seconds_u32)]
        grace: Option<u32>,
        /// Remove the agent from the cluster permanently once it is drained.
        #[arg(long)]
        mark_gone: bool,
        /// Return immediately instead of waiting until all tasks have ended.
        #[arg(long)]
        no_wait: bool,
    },
    /// Stop offering the resources of an agent; its tasks keep running.
    Deactivate(AgentArgs),
    /// Offer the resources of a drained or deactivated agent again.
    Reactivate(AgentArgs),
    /// Remove an agent that will never return; its tasks are marked as gone.
    Gone(AgentArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct AgentArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Agent: its id, a unique prefix of the id, or its host name.
    agent: String,
}

#[derive(Debug, Serialize)]
struct AgentRow {
    id: String,
    hostname: String,
    address: OptionalText,
    state: &'static str,
    total: ResourcesField,
    allocated: ResourcesField,
    offered: ResourcesField,
    version: OptionalText,
    /// The part of `total` that is reserved, by role.
    reserved: BTreeMap<String, Totals>,
    attributes: BTreeMap<String, Formatted<TypedValue>>,
    /// Unix time in milliseconds.
    unreachable_since_ms: Option<i64>,
    #[serde(skip)]
    registered_ms: Option<i64>,
    /// The agent starts no tasks, because its disk is full.
    disk_full: bool,
    /// The kinds of findings about the agent and its volumes.
    problems: BTreeSet<String>,
}

columns!(row: AgentRow {
    "ID" => row.id,
    "HOST" => row.hostname,
    "ADDRESS" => row.address,
    "STATE" => match row.unreachable_since_ms {
        Some(millis) => format!("{} since {}", row.state, format_time(TimeInfo { nanoseconds: millis * 1_000_000 })),
        None => row.state_with_problem(),
    },
    "TOTAL" => row.total,
    "ALLOCATED" => row.allocated,
    "OFFERED" => row.offered,
    "VERSION" => row.version,
    "ATTRIBUTES" => Vec::from_iter(row.attributes.iter().map(|(name, value)| format!("{name}:{value}"))).join(";"),
} terminal {
    "HOST" => row.hostname,
    "STATE" => row.state_with_problem(),
    "CPUS" => row.usage("cpus"),
    "MEMORY" => row.usage("mem"),
    "DISK" => row.usage("disk"),
    "GPUS" => row.usage("gpus"),
    "AGE" => age(row.unreachable_since_ms.or(row.registered_ms).unwrap_or(0)),
    "ID" => row.id,
    "VERSION" => row.version,
} optional ["VERSION", "ID", "AGE", "DISK", "GPUS"]);

impl AgentRow {
    fn state_with_problem(&self) -> String {
        match self.problems.contains("agent-disk-stalled") {
            _ if self.disk_full => format!("{} (disk full)", self.state),
            true => format!("{} (disk hangs)", self.state),
            false => self.state.to_owned(),
        }
    }

    fn usage(&self, name: &str) -> String {
        let total = Some(resources::scalar(&self.total, name)).filter(|total| *total > 0.0);
        resources::amount(name, resources::scalar(&self.allocated, name), total)
    }
}

pub(crate) async fn run(command: AgentsCommand) -> Result<(), Failure> {
    let (cluster, agent) = match &command {
        AgentsCommand::Drain { cluster, agent, .. }
        | AgentsCommand::Deactivate(AgentArgs { cluster, agent })
        | AgentsCommand::Reactivate(AgentArgs { cluster, agent })
        | AgentsCommand::Gone(AgentArgs { cluster, agent }) => (cluster.clone(), agent),
    };
    let mut operator = cluster.operator();
    let agents = operator.get_agents().await.or_fail(&cluster)?;
    let id = match &command {
        // Removal is permanent, so a host name must be unique among unreachable agents too.
        AgentsCommand::Gone(_) => choose(all(&agents), agent),
        _ => find_any(&agents, agent),
    }?;
    let is_unreachable = unreachable(&agents).any(|info| info.id.as_ref() == Some(&id));
    #[cfg(feature = "jobs")]
    if matches!(command, AgentsCommand::Drain { .. } | AgentsCommand::Gone(_)) {
        super::job::results::warn_before_retirement(&cluster, &id).await;
    }
    let result = match &command {
        AgentsCommand::Drain { grace, mark_gone, .. } => {
            let grace = grace.map(|seconds| Duration::from_secs(seconds.into()));
            operator.drain_agent(id.clone(), grace, *mark_gone).await
        }
        AgentsCommand::Deactivate(_) => operator.deactivate_agent(id.clone()).await,
        AgentsCommand::Reactivate(_) => operator.reactivate_agent(id.clone()).await,
        AgentsCommand::Gone(_) => operator.mark_agent_gone(id.clone()).await,
    };
    result.or_fail(&cluster)?;
    if matches!(command, AgentsCommand::Drain { .. }) {
        let resources = registered(&agents, &id)
            .into_iter()
            .flat_map(|agent| &agent.total_resources);
        if let Some(volumes) = abbreviated_list(resources.filter_map(proffer_sdk::operations::volume_id)) {
            eprintln!(
                "persistent volumes stay on the agent, and `proffer service move NAME.INDEX --to AGENT` moves those of \
                 an instance: {volumes}"
            );
        }
    }
    match command {
        AgentsCommand::Drain { .. } if is_unreachable => {
            eprintln!(
                "agent {id} is unreachable and will be drained when it returns; `proffer agents gone {id}` removes it"
            );
        }
        AgentsCommand::Drain { no_wait: false, .. } => wait_until_drained(&cluster, &mut operator, &id).await?,
        _ => {}
    }
    Ok(())
}

/// Waits until an agent is drained or gone.
async fn wait_until_drained(cluster: &ClusterArgs, operator: &mut OperatorClient, id: &AgentId) -> Result<(), Failure> {
    // Only a hint, so an error is ignored.
    let tasks = operator.get_tasks().await.map(|tasks| tasks.tasks).unwrap_or_default();
    let mut members = Vec::from_iter(
        tasks
            .iter()
            .filter(|task| task.agent_id == *id && needs_ordered_drain(task)),
    );
    if let Some(members) = abbreviated_list(members.iter().map(|task| task.task_id.as_str())) {
        eprintln!(
            "waiting for tasks that their schedulers stop; `proffer why SERVICE` shows what they wait for, and --grace \
             sets a deadline: {members}"
        );
    }
    let mut explained_at = Instant::now();
    loop {
        if explained_at.elapsed() >= EXPLAIN_INTERVAL {
            for task in std::mem::take(&mut members) {
                match wait_reason(operator, task).await {
                    Some(reason) => eprintln!("{}", proffer_pages::text::plain(&reason)),
                    None => members.push(task),
                }
            }
            explained_at = Instant::now();
        }
        let agents = operator.get_agents().await.or_fail(cluster)?;
        let is_recovering = agents.recovered_agents.iter().any(|info| info.id.as_ref() == Some(id));
        let interrupted = |event: &str| format!("agent {id} {event} before it was drained");
        match registered(&agents, id).map(|agent| agent.drain_info) {
            Some(Some(drain)) if drain.state() == DrainState::Drained => {
                eprintln!("agent {id} is drained");
                return Ok(());
            }
            Some(None) if registered(&agents, id).is_some_and(|agent| agent.deactivated()) => {
                let text = format!("the drain of agent {id} was cancelled, for example by a restore of the masters");
                return Err(Failure::rejected(text));
            }
            Some(None) => {
                let text = format!("{}, or the masters were restored", interrupted("was reactivated"));
                return Err(Failure::rejected(text));
            }
            None if unreachable(&agents).any(|info| info.id.as_ref() == Some(id)) => {
                return Err(Failure::failed(interrupted("became unreachable")));
            }
            None if !is_recovering => {
                eprintln!("agent {id} is gone");
                return Ok(());
            }
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Asks the scheduler of a service why it has not stopped a task.
async fn wait_reason(operator: &mut OperatorClient, task: &Task) -> Option<String> {
    let (id, _) = task.task_id.value.split_once('.')?;
    let request = Ask {
        framework_id: task.framework_id.clone(),
        method: "GET".to_owned(),
        path: format!("/v1/services/{}", proffer_pages::text::encoded(id, "")),
        ..Ask::default()
    };
    let reply = operator.ask(request, Duration::from_secs(1)).await.ok()?;
    let service: ServiceStatus = serde_json::from_slice(reply.body()).ok()?;
    let instance = service
        .instances
        .iter()
        .find(|instance| instance.task_id.as_ref() == Some(&task.task_id.value))?;
    Some(format!(
        "{} waits: {}",
        service.name_of(instance),
        instance.pending_reason.as_ref()?
    ))
}

pub(crate) fn registered<'a>(agents: &'a GetAgents, id: &AgentId) -> Option<&'a Agent> {
    let has_id = |agent: &&Agent| agent.agent_info.id.as_ref() == Some(id);
    agents.agents.iter().find(has_id)
}

/// Returns all agents, including unreachable ones.
pub(crate) fn all(agents: &GetAgents) -> impl Iterator<Item = &AgentInfo> {
    reachable(agents).chain(unreachable(agents))
}

fn reachable(agents: &GetAgents) -> impl Iterator<Item = &AgentInfo> {
    let registered = agents.agents.iter().map(|agent| &agent.agent_info);
    registered.chain(&agents.recovered_agents)
}

pub(super) fn unreachable(agents: &GetAgents) -> impl Iterator<Item = &AgentInfo> {
    agents.unreachable_agents.iter().map(|agent| &agent.agent_info)
}

/// Resolves an id, id prefix or host name, ignoring unreachable agents.
pub(crate) fn find(agents: &GetAgents, text: &str) -> Result<AgentId, Failure> {
    choose(reachable(agents), text)
}

/// Like [`find`], but falls back to unreachable agents.
pub(crate) fn find_any(agents: &GetAgents, text: &str) -> Result<AgentId, Failure> {
    find(agents, text).or_else(|failure| match failure.kind {
        FailureKind::NotFound => choose(unreachable(agents), text),
        _ => Err(failure),
    })
}

/// Resolves an id, id prefix or host name among `agents`.
fn choose<'a>(agents: impl Iterator<Item = &'a AgentInfo>, text: &str) -> Result<AgentId, Failure> {
    let mut matching = Vec::new();
    for info in agents {
        let id = info.id.clone().unwrap_or_default();
        if id.value == text {
            return Ok(id);
        }
        if info.hostname == text || id.value.starts_with(text) {
            matching.push(id);
        }
    }
    match &matching[..] {
        [id] => Ok(id.clone()),
        [] => Err(Failure::not_found(format!(
            "no agent is named `{text}`; `proffer agents` lists them"
        ))),
        ambiguous => {
            let problem = describe_ambiguity(text, "agents", ambiguous.iter().map(AgentId::to_string));
            Err(Failure::usage(format!("{problem}; use an id")))
        }
    }
}

pub(crate) async fn list(cluster: &ClusterArgs, output: &OutputArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let listed = agents.agents.iter().chain(&agents.unreachable_agents);
    let mut rows: Vec<AgentRow> = listed.map(row).collect();
    rows.extend(agents.recovered_agents.iter().map(|info| AgentRow {
        address: optional(""),
        ..row(&Agent {
            agent_info: info.clone(),
            total_resources: info.resources.clone(),
            ..Agent::default()
        })
    }));
    for problem in operator.agent_problems().await.or_fail(cluster)? {
        if let Some(row) = rows.iter_mut().find(|row| row.id == problem.agent_id) {
            row.problems.insert(problem.kind);
        }
    }
    print_list(output, &rows, &operator)
}

/// Returns the value of the STATE column.
fn state(agent: &Agent) -> &'static str {
    if agent.unreachable_time.is_some() {
        return "unreachable";
    }
    match agent.drain_info.map(|drain| drain.state()) {
        Some(DrainState::Drained) => "drained",
        Some(_) => "draining",
        None if agent.deactivated() => "deactivated",
        None if agent.active => "active",
        None => "away",
    }
}

fn row(agent: &Agent) -> AgentRow {
    AgentRow {
        id: agent.agent_info.id.clone().unwrap_or_default().value,
        hostname: agent.agent_info.hostname.clone(),
        address: optional(address(agent)),
        state: state(agent),
        total: resources::field(&agent.total_resources),
        allocated: resources::field(&agent.allocated_resources),
        offered: resources::field(&agent.offered_resources),
        version: optional(&agent.version),
        registered_ms: agent.registered_time.map(|time| time.nanoseconds / 1_000_000),
        reserved: resources::reserved(&agent.total_resources),
        attributes: attributes(&agent.agent_info.attributes),
        unreachable_since_ms: agent.unreachable_time.map(|time| time.nanoseconds / 1_000_000),
        disk_full: agent.disk_full(),
        problems: BTreeSet::new(),
    }
}

/// Converts attributes to typed values that display in the syntax of `--attributes`.
fn attributes(attributes: &[Attribute]) -> BTreeMap<String, Formatted<TypedValue>> {
    let value = |attribute: &Attribute| match (&attribute.text, &attribute.scalar, &attribute.set) {
        (Some(text), ..) => Formatted::new(TypedValue::Text(text.value.clone()), &text.value),
        (_, Some(scalar), _) => Formatted::new(TypedValue::Scalar(scalar.value), scalar.value.to_string()),
        (.., Some(set)) => {
            let text = format!("{{{}}}", set.item.join(","));
            Formatted::new(TypedValue::Set(set.item.iter().cloned().collect()), text)
        }
        _ => {
            let ranges = attribute.ranges.iter().flat_map(|ranges| &ranges.range);
            let ranges = ranges.map(|range| (range.begin, range.end));
            let (ranges, texts): (Vec<Range>, Vec<String>) = ranges
                .map(|(begin, end)| (Range { begin, end }, format!("{begin}-{end}")))
                .unzip();
            Formatted::new(TypedValue::Ranges(ranges), format!("[{}]", texts.join(",")))
        }
    };
    let pairs = attributes
        .iter()
        .map(|attribute| (attribute.name.clone(), value(attribute)));
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Row;

    fn info(id: &str, hostname: &str) -> AgentInfo {
        AgentInfo {
            id: Some(id.into()),
            hostname: hostname.to_owned(),
            ..AgentInfo::default()
        }
    }

    #[test]
    fn an_agent_is_named_by_its_host_or_its_id() {
        let agents = [info("m1-A0001", "a1"), info("m1-A0002", "a2"), info("m2-A0001", "a2")];
        let choose = |text: &str| choose(agents.iter(), text);
        assert_eq!(choose("a1").expect("a host").value, "m1-A0001");
        assert_eq!(choose("m2").expect("a beginning").value, "m2-A0001");
        assert_eq!(choose("a2").expect_err("two").kind, FailureKind::Usage);
        assert_eq!(choose("a3").expect_err("none").kind, FailureKind::NotFound);
    }

    #[test]
    fn unreachable_agents_are_found_apart() {
        let agents = GetAgents {
            recovered_agents: vec![info("m1-A0001", "a1")],
            unreachable_agents: vec![Agent {
                agent_info: info("m1-A0002", "a2"),
                ..Agent::default()
            }],
            ..GetAgents::default()
        };
        assert!(find(&agents, "a2").is_err());
        assert_eq!(find_any(&agents, "a2").expect("it").value, "m1-A0002");
        assert_eq!(find_any(&agents, "a1").expect("it").value, "m1-A0001");
    }

    #[test]
    fn a_full_or_hung_disk_is_shown_beside_the_state() {
        let mut row = row(&Agent {
            active: true,
            disk_full: Some(true),
            ..Agent::default()
        });
        assert_eq!((row.state, &*row.cells()[3]), ("active", "active (disk full)"));
        (row.disk_full, row.problems) = (false, ["agent-disk-stalled".to_owned()].into());
        assert_eq!(row.cells()[3], "active (disk hangs)");
    }
}
