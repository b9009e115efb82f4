//! The metrics of a master. `docs/metrics.md` lists them.

use proffer_http::metrics::{Page, process};
use proffer_master_core::metrics::ClusterMetrics as Cluster;
use proffer_master_core::view::Visibility;
use proffer_proto::masters::master::Role;
use proffer_proto::masters::{Master, MastersList};
use proffer_proto::v1::TaskState;

use super::roles;
use crate::driver::MasterMetrics;
use crate::transport::operator_http::Context;

/// States in which a task is known, and those in which it can end.
const OPEN: [TaskState; 5] = [
    TaskState::TaskStaging,
    TaskState::TaskStarting,
    TaskState::TaskRunning,
    TaskState::TaskKilling,
    TaskState::TaskUnreachable,
];
const ENDED: [TaskState; 8] = [
    TaskState::TaskFinished,
    TaskState::TaskFailed,
    TaskState::TaskKilled,
    TaskState::TaskError,
    TaskState::TaskLost,
    TaskState::TaskDropped,
    TaskState::TaskGone,
    TaskState::TaskGoneByOperator,
];

pub(super) fn page(context: &Context, figures: &MasterMetrics, visibility: &Visibility) -> Page {
    let mut page = Page::default();
    let text = &mut page;
    text.gauge(
        "proffer_master_build_info",
        "Always 1; the label is the version of the program",
    )
    .by([("version", context.about.version)], 1u8);
    masters(text, context, &figures.masters);
    queues(text, context, figures);
    log(text, context);
    if let Some(cluster) = &figures.cluster {
        agents(text, cluster);
        frameworks(text, cluster);
        tasks(text, cluster);
        roles::write(text, cluster, visibility);
    }
    process::write(text);
    page
}

fn masters(page: &mut Page, context: &Context, group: &MastersList) {
    page.gauge(
        "proffer_master_has_leader",
        "Whether this master knows which master leads",
    )
    .is(u8::from(context.handle.leader().is_some()));
    page.gauge("proffer_master_leads", "Whether this master leads")
        .is(u8::from(context.leads()));
    page.gauge("proffer_master_term", "Number of the term; each election begins one")
        .is(group.term);
    let count = |role: Role| group.masters.iter().filter(|master| master.role() == role).count();
    page.gauge("proffer_master_members", "Number of masters in the group, by role")
        .by([("role", "voter")], count(Role::Voter))
        .by([("role", "learner")], count(Role::Learner))
        .by([("role", "leaving")], count(Role::Leaving));
    if !context.leads() {
        return;
    }
    page.gauge(
        "proffer_master_members_spare",
        "Number of masters that can be lost before the group stops; only the leader has it",
    )
    .is(spare(&group.masters));
    let is_away = |master: &&Master| master.role() == Role::Voter && !master.reachable();
    page.gauge(
        "proffer_master_members_away",
        "Number of voting masters that were not heard for two seconds; only the leader has it",
    )
    .is(group.masters.iter().filter(is_away).count());
    let mut behind = page.gauge(
        "proffer_master_member_behind_entries",
        "Number of log entries that a master lacks, by the master's address; only the leader has it",
    );
    for master in &group.masters {
        behind.by([("member", &master.address)], master.behind_entries());
    }
}

/// More than half of the voters must be there.
fn spare(masters: &[Master]) -> usize {
    let voters: Vec<&Master> = masters.iter().filter(|master| master.role() == Role::Voter).collect();
    let reachable = voters.iter().filter(|master| master.reachable()).count();
    reachable.saturating_sub(voters.len() / 2 + 1)
}

fn queues(page: &mut Page, context: &Context, figures: &MasterMetrics) {
    page.gauge(
        "proffer_master_requests_waiting",
        "Number of requests that the master has not looked at",
    )
    .is(context.handle.requests_waiting());
    let waiting = figures.waiting;
    page.gauge(
        "proffer_master_messages_waiting",
        "Number of messages that their readers have not taken, by kind of reader",
    )
    .by([("reader", "agent")], waiting.agents)
    .by([("reader", "scheduler")], waiting.schedulers)
    .by([("reader", "watch")], waiting.watches)
    .by([("reader", "operator")], waiting.operators);
    if let Some(cluster) = &figures.cluster {
        page.gauge(
            "proffer_master_changes_waiting",
            "Number of registry changes that are not committed",
        )
        .is(cluster.proposals);
    }
}

fn log(page: &mut Page, context: &Context) {
    let totals = context.handle.log();
    page.histogram(
        "proffer_master_log_write_duration_seconds",
        "Time of a write of the log, with its sync",
        context.handle.write_times(),
    );
    page.counter(
        "proffer_master_log_entries_total",
        "Number of entries that were written to the log",
    )
    .is(totals.entries);
    page.counter(
        "proffer_master_log_written_bytes_total",
        "Size of the entries that were written to the log",
    )
    .is(totals.bytes);
}

fn agents(page: &mut Page, cluster: &Cluster) {
    let agents = cluster.agents;
    page.gauge(
        "proffer_master_agents",
        "Number of agents, by state; `recovered` agents have not come back since the last election",
    )
    .by([("state", "connected")], agents.connected)
    .by([("state", "disconnected")], agents.disconnected)
    .by([("state", "recovered")], agents.recovered)
    .by([("state", "unreachable")], agents.unreachable);
    page.gauge(
        "proffer_master_agents_silent",
        "Number of agents that do not answer, whether or not they are unreachable yet",
    )
    .is(cluster.silent.len() as u64 + agents.unreachable);
    page.gauge(
        "proffer_master_agents_disk_full",
        "Number of agents that start no tasks because their disks are full",
    )
    .is(agents.disk_full);
    page.gauge(
        "proffer_master_agents_network_failed",
        "Number of agents whose default network is broken",
    )
    .is(agents.network_failed);
    page.gauge(
        "proffer_master_agents_deactivated",
        "Number of agents of which an operator lets nothing be offered",
    )
    .is(agents.deactivated);
    page.gauge(
        "proffer_master_agents_draining",
        "Number of agents whose tasks are being ended for a drain",
    )
    .is(agents.draining);
    page.gauge(
        "proffer_master_agents_draining_late",
        "Number of draining agents that still have tasks a minute after the grace period",
    )
    .is(agents.draining_late);
}

fn frameworks(page: &mut Page, cluster: &Cluster) {
    let frameworks = cluster.frameworks;
    page.gauge(
        "proffer_master_frameworks",
        "Number of frameworks, by state of the connection to their scheduler; `recovered` ones have not come back since the last \
         election",
    )
    .by([("state", "connected")], frameworks.connected)
    .by([("state", "disconnected")], frameworks.disconnected)
    .by([("state", "recovered")], frameworks.recovered);
    page.gauge(
        "proffer_master_frameworks_held_back",
        "Number of frameworks that are offered less, because they hold offers that others wait for or read too slowly",
    )
    .is(frameworks.held_back);
    page.gauge("proffer_master_offers", "Number of offers that are not answered")
        .is(cluster.offers);
    page.counter(
        "proffer_master_offers_made_total",
        "Number of offers that this leader has made",
    )
    .is(cluster.offers_made);
    page.gauge(
        "proffer_master_state_bytes",
        "Size of the state that frameworks keep in the masters",
    )
    .is(cluster.state_bytes);
    page.gauge(
        "proffer_master_state_max_bytes",
        "Largest size that this state may have",
    )
    .is(cluster.state_bytes_max);
}

fn tasks(page: &mut Page, cluster: &Cluster) {
    let mut open = page.gauge("proffer_master_tasks", "Number of tasks that have not ended, by state");
    for state in OPEN {
        open.by(
            [("state", &label(state))],
            cluster.tasks.get(&state).copied().unwrap_or_default(),
        );
    }
    page.gauge(
        "proffer_master_tasks_unattended",
        "Number of tasks whose framework has no connected scheduler",
    )
    .is(cluster.tasks_unattended);
    page.counter(
        "proffer_master_tasks_launched_total",
        "Number of tasks that this leader has launched",
    )
    .is(cluster.tasks_launched);
    let mut ended = page.counter(
        "proffer_master_tasks_ended_total",
        "Number of tasks that have ended under this leader, by last state",
    );
    for state in ENDED {
        ended.by(
            [("state", &label(state))],
            cluster.tasks_ended.get(&state).copied().unwrap_or_default(),
        );
    }
}

fn label(state: TaskState) -> String {
    state.as_str_name().trim_start_matches("TASK_").to_lowercase()
}
