//! The master's Prometheus metrics. `docs/reference/metrics/masters.md` lists them.

use proffer_http::metrics::{Page, process};
use proffer_master_core::metrics::ClusterMetrics as Cluster;
use proffer_master_core::view::Visibility;
use proffer_pages::model::StallKind;
use proffer_proto::masters::Master;
use proffer_proto::masters::master::Role;
use proffer_proto::v1::TaskState;

use super::roles;
use crate::driver::MasterMetrics;
use crate::transport::operator_http::{Context, model_source};

/// The non-terminal task states.
const ACTIVE_STATES: [TaskState; 5] = [
    TaskState::TaskStaging,
    TaskState::TaskStarting,
    TaskState::TaskRunning,
    TaskState::TaskKilling,
    TaskState::TaskUnreachable,
];
const TERMINAL_STATES: [TaskState; 8] = [
    TaskState::TaskFinished,
    TaskState::TaskFailed,
    TaskState::TaskKilled,
    TaskState::TaskError,
    TaskState::TaskLost,
    TaskState::TaskDropped,
    TaskState::TaskGone,
    TaskState::TaskGoneByOperator,
];

pub(super) fn page(context: &Context, master_metrics: &MasterMetrics, visibility: &Visibility) -> Page {
    let mut page = Page::default();
    let text = &mut page;
    text.gauge(
        "proffer_master_build_info",
        "Always 1; the label is the version of the program",
    )
    .by([("version", context.description.version)], 1u8);
    masters(text, context, master_metrics);
    queues(text, context, master_metrics);
    log(text, context);
    backups(text, context);
    if let Some(cluster) = &master_metrics.cluster {
        agents(text, cluster);
        frameworks(text, cluster);
        schedulers(text, context);
        tasks(text, cluster);
        workloads(text, cluster);
        roles::write(text, cluster, visibility);
    }
    process::write(text);
    page
}

fn backups(page: &mut Page, context: &Context) {
    let age = context
        .handle
        .last_backup()
        .map(|time| proffer_units::unix_time::now().saturating_sub(time));
    page.gauge(
        "proffer_master_backup_age_seconds",
        "Age of this master's newest daily backup; 0 without --backup-dir",
    )
    .is(age.unwrap_or_default().as_secs());
}

fn workloads(page: &mut Page, cluster: &Cluster) {
    let mut findings = page.gauge(
        "proffer_master_workload_findings",
        "Number of workloads with the finding `restored` or `job-local-state`",
    );
    for (finding, count) in &cluster.workload_findings {
        findings.by([("finding", *finding)], *count);
    }
}

fn masters(page: &mut Page, context: &Context, master_metrics: &MasterMetrics) {
    let group = &master_metrics.masters;
    page.gauge("proffer_master_has_leader", "Whether this master knows the leader")
        .is(u8::from(context.handle.leader().is_some()));
    page.gauge("proffer_master_leads", "Whether this master is the leader")
        .is(u8::from(context.is_leader()));
    page.gauge(
        "proffer_master_term",
        "Current raft term; each election starts a new one",
    )
    .is(group.term);
    let count = |role: Role| group.masters.iter().filter(|master| master.role() == role).count();
    page.gauge("proffer_master_members", "Number of masters in the group, by role")
        .by([("role", "voter")], count(Role::Voter))
        .by([("role", "learner")], count(Role::Learner))
        .by([("role", "leaving")], count(Role::Leaving));
    if !context.is_leader() {
        return;
    }
    page.gauge(
        "proffer_master_members_spare",
        "Number of masters that can fail without losing quorum; leader only",
    )
    .is(spare(master_metrics));
    let behind = master_metrics
        .unhealthy
        .iter()
        .filter(|member| member.behind_for.is_some());
    page.gauge(
        "proffer_master_members_behind",
        "Number of masters that take ten seconds or more to store a committed entry; leader only",
    )
    .is(behind
        .filter(|member| {
            group
                .masters
                .iter()
                .any(|master| master.id == member.id && master.reachable())
        })
        .count());
    let is_unreachable = |master: &&Master| master.role() == Role::Voter && !master.reachable();
    page.gauge(
        "proffer_master_members_away",
        "Number of voting masters that have been silent for two seconds; leader only",
    )
    .is(group.masters.iter().filter(is_unreachable).count());
    let mut lag = page.gauge(
        "proffer_master_member_behind_entries",
        "Number of log entries by which a master lags, by its address; leader only",
    );
    for master in &group.masters {
        lag.by([("member", &master.address)], master.behind_entries());
    }
}

/// Returns how many voters can fail without losing quorum.
fn spare(master_metrics: &MasterMetrics) -> usize {
    let (masters, unhealthy) = (&master_metrics.masters.masters, &master_metrics.unhealthy);
    let voters: Vec<&Master> = masters.iter().filter(|master| master.role() == Role::Voter).collect();
    let is_in_sync = |master: &&&Master| master.reachable() && unhealthy.iter().all(|member| member.id != master.id);
    voters
        .iter()
        .filter(is_in_sync)
        .count()
        .saturating_sub(voters.len() / 2 + 1)
}

fn queues(page: &mut Page, context: &Context, master_metrics: &MasterMetrics) {
    page.gauge("proffer_master_requests_waiting", "Number of queued requests")
        .is(context.handle.queued_requests());
    let delays = context.handle.queue_delays().into_iter();
    let delays: Vec<_> = delays.map(|(queue, delay)| (queue, delay.histogram())).collect();
    page.histograms(
        "proffer_master_queue_delay_seconds",
        "Wait of the oldest request of a queue, each time that the queue is served",
        "queue",
        &delays,
    );
    let waiting = master_metrics.waiting;
    page.gauge(
        "proffer_master_messages_waiting",
        "Number of queued outbound messages, by kind of reader",
    )
    .by([("reader", "agent")], waiting.agents)
    .by([("reader", "scheduler")], waiting.schedulers)
    .by([("reader", "watch")], waiting.watches)
    .by([("reader", "operator")], waiting.operators);
    if let Some(cluster) = &master_metrics.cluster {
        page.gauge(
            "proffer_master_changes_waiting",
            "Number of uncommitted registry changes",
        )
        .is(cluster.proposals);
    }
}

fn log(page: &mut Page, context: &Context) {
    let totals = context.handle.log_totals();
    page.gauge(
        "proffer_master_log_write_pending_seconds",
        "Time for which the current log write has been pending; 0 if there is none",
    )
    .is(context.handle.log_progress().pending_for().as_secs_f64());
    if let Some(free) = context.handle.log_progress().free_space() {
        page.gauge("proffer_master_disk_free_bytes", "Free space on the disk of the log")
            .is(free.bytes);
        page.gauge("proffer_master_disk_low", "Whether that disk is low on space or inodes")
            .is(u64::from(free.is_low));
    }
    page.histogram(
        "proffer_master_log_write_duration_seconds",
        "Duration of a log write, including its sync",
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
        "Number of agents, by state; `recovered` agents have not reregistered since the last election",
    )
    .by([("state", "connected")], agents.connected)
    .by([("state", "disconnected")], agents.disconnected)
    .by([("state", "recovered")], agents.recovered)
    .by([("state", "unreachable")], agents.unreachable);
    page.gauge(
        "proffer_master_agents_silent",
        "Number of unresponsive agents, including those not yet marked unreachable",
    )
    .is(cluster.unresponsive.len() as u64 + agents.unreachable);
    page.gauge(
        "proffer_master_agents_disk_full",
        "Number of agents that start no tasks because their disks are full",
    )
    .is(agents.disk_full);
    let mut problems = page.gauge(
        "proffer_master_agent_problems",
        "Number of problems of agents and their persistent volumes, by the name of the finding",
    );
    for (kind, finding) in proffer_pages::findings::AGENT_PROBLEMS {
        let count = cluster.agent_problems.get(&kind).copied().unwrap_or_default();
        problems.by([("finding", finding)], count);
    }
    page.gauge(
        "proffer_master_agents_network_failed",
        "Number of agents whose default network is broken",
    )
    .is(agents.network_failed);
    page.gauge(
        "proffer_master_agents_deactivated",
        "Number of agents that an operator has deactivated",
    )
    .is(agents.deactivated);
    page.gauge("proffer_master_agents_draining", "Number of draining agents")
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
        "Number of frameworks, by connection state; `recovered` frameworks have not resubscribed since the \
         last election",
    )
    .by([("state", "connected")], frameworks.connected)
    .by([("state", "disconnected")], frameworks.disconnected)
    .by([("state", "recovered")], frameworks.recovered);
    page.gauge(
        "proffer_master_frameworks_held_back",
        "Number of frameworks whose offers are throttled, because they hold contended offers or have a backlog",
    )
    .is(frameworks.throttled);
    let mut stalls = page.gauge(
        "proffer_master_allocation_stalls",
        "Number of framework roles whose declared demand should have started, by the name of the finding",
    );
    for kind in [StallKind::Idle, StallKind::Starved] {
        let all = cluster.stalls.iter().map(model_source::stall);
        let count = all.filter(|stall| stall.kind == kind).count();
        stalls.by([("finding", kind.finding())], count as u64);
    }
    page.gauge("proffer_master_offers", "Number of outstanding offers")
        .is(cluster.offers);
    page.counter(
        "proffer_master_offers_made_total",
        "Number of offers that this leader has made",
    )
    .is(cluster.offers_made);
    page.gauge(
        "proffer_master_state_bytes",
        "Size of the state that frameworks store in the masters",
    )
    .is(cluster.state_bytes);
    page.gauge("proffer_master_state_max_bytes", "Limit on the size of that state")
        .is(cluster.state_bytes_max);
}

fn schedulers(page: &mut Page, context: &Context) {
    let processes = context.membership.scheduler_processes();
    let running = || processes.iter().filter(|process| process.away_since.is_none());
    let away = processes.iter().filter(|process| process.away_since.is_some());
    let last_standbys = away.filter(|process| process.running_peers(&processes) == 1);
    let stale = running().filter(|process| process.has_stale_credential);
    let on_loopback = running().filter(|process| !process.loopback_hosts.is_empty());
    page.gauge(
        "proffer_master_scheduler_problems",
        "Number of processes of schedulers with a warning, by the name of the finding",
    )
    .by([("finding", "standby-away")], last_standbys.count())
    .by([("finding", "credential-stale")], stale.count())
    .by([("finding", "dns-loopback")], on_loopback.count());
}

fn tasks(page: &mut Page, cluster: &Cluster) {
    let mut active = page.gauge("proffer_master_tasks", "Number of non-terminal tasks, by state");
    for state in ACTIVE_STATES {
        active.by(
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
    let mut terminated = page.counter(
        "proffer_master_tasks_ended_total",
        "Number of tasks that have terminated under this leader, by final state",
    );
    for state in TERMINAL_STATES {
        terminated.by(
            [("state", &label(state))],
            cluster.tasks_ended.get(&state).copied().unwrap_or_default(),
        );
    }
}

pub(super) fn label(state: TaskState) -> String {
    state.as_str_name().trim_start_matches("TASK_").to_lowercase()
}
