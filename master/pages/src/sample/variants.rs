//! Sample clusters for specific tests.

use proffer_proto::internal::link::Problem;
use proffer_proto::internal::link::problem::Kind;
use proffer_proto::internal::shares::Tenant;

use super::{NOW, healthy, troubled};
use crate::Model;
use crate::model::{AgentState, FrameworkState, QueueDelay, ReachedShare, SchedulerProcess, Stall, StallKind};

const HOUR: i64 = 3_600_000;

/// Returns clusters that together have every finding.
pub fn with_every_finding() -> Vec<Model> {
    let with = |change: fn(&mut Model)| {
        let mut model = healthy(40, 400);
        change(&mut model);
        model
    };
    let mut clusters = vec![
        troubled(400, 4000),
        with(|model| model.leader = None),
        with(|model| model.masters[1].role = "learner"),
        with(|model| model.outdated_agents = vec![model.agents[3].id.clone()]),
        with(|model| {
            let process = |away_since| SchedulerProcess {
                principal: model.frameworks[0].principal.clone(),
                framework: model.frameworks[0].name.clone(),
                address: "n1:8090".to_owned(),
                away_since,
                has_stale_credential: true,
                loopback_hosts: vec!["n1".to_owned()],
            };
            model.schedulers = vec![process(None), process(Some(NOW - HOUR))];
        }),
        with(|model| model.masters[1].behind_since = Some(NOW - HOUR)),
        with(|model| model.backups = Some(crate::model::Backups::Missing)),
        with(|model| "restored".clone_into(&mut model.workloads[0].kind)),
        with(|model| model.masters[1].disk_stalled_since = Some(NOW - HOUR)),
        with(|model| model.masters[1].version = "0.1.4+0a1b2c3d".to_owned()),
        with(|model| model.agents[3].version = "0.1.4+0a1b2c3d".to_owned()),
        with(|model| model.masters[1].is_reachable = Some(false)),
        with(|model| model.agents[3].state = AgentState::Recovered),
        with(|model| {
            model.masters.extend_from_within(1..);
            model.masters[1].is_reachable = Some(false);
        }),
        with(|model| (model.agents[3].state, model.agents[3].disk_full) = (AgentState::DiskFull, true)),
        with(|model| {
            let attributes = &mut model.agents[3].attributes;
            attributes.insert("default-network-failed".to_owned(), "true".to_owned());
        }),
        with(|model| model.frameworks[1].state = FrameworkState::Throttled),
        with(|model| model.state_bytes = Some((250, 256))),
        with(|model| {
            model.reached_shares.push(ReachedShare {
                tenant: Tenant::of_role("research"),
                limit: "the live pages".to_owned(),
                refusal: "the team research uses 512 of its share of 512 of the live pages".to_owned(),
                since: NOW - HOUR,
            });
        }),
        with(|model| {
            model.queue_delays.push(QueueDelay {
                queue: "agents".to_owned(),
                delay: 1200,
                since: NOW - HOUR,
            });
        }),
        with(|model| {
            let research = model.roles.get_mut("research").expect("the sample has this role");
            research.waiting = 1;
            research.used.insert("gpus".to_owned(), 4000);
        }),
    ];
    clusters.extend([StallKind::Idle, StallKind::Starved].map(stalled));
    for (kind, _) in crate::findings::AGENT_PROBLEMS {
        let mut model = healthy(40, 400);
        let is_about_volume = matches!(kind, Kind::VolumeLost | Kind::VolumeStranded);
        model.agents[3].problems.push(Problem {
            kind: Some(kind.into()),
            detail: Some("detail".to_owned()),
            volume: is_about_volume.then(Default::default),
        });
        clusters.push(model);
    }
    for kind in [
        "service-short",
        "service-held",
        "service-outdated",
        "service-labels",
        "service-warning",
        "service-failing",
        "service-restarts",
        "job-failed",
        "job-behind",
        "job-restarts",
        "job-memory",
        "job-late-rows",
        "job-no-output",
        "job-local-state",
        "batch-stopped",
        "batch-failed",
        "batch-waiting",
    ] {
        let mut model = healthy(40, 400);
        let workload = match kind.split('-').next() {
            Some("job") => 2,
            Some("batch") => 3,
            _ => 0,
        };
        let workload = &mut model.workloads[workload];
        (workload.finding, workload.since) = (kind.to_owned(), Some(NOW - HOUR));
        clusters.push(model);
    }
    clusters
}

fn stalled(kind: StallKind) -> Model {
    let mut model = healthy(40, 400);
    model.stalls.push(Stall {
        kind,
        role: "research".to_owned(),
        framework_name: "jobs".to_owned(),
        since: NOW - HOUR,
    });
    model
}

/// Returns a cluster in which a role waits at its limit.
pub fn full() -> Model {
    let mut model = healthy(40, 400);
    let shop = model.roles.get_mut("shop").expect("the sample has this role");
    (shop.waiting, shop.waiting_since) = (1, Some(NOW - HOUR));
    shop.limits.insert("cpus".to_owned(), 1000);
    shop.used.insert("cpus".to_owned(), 1000);
    model
}

/// Returns a cluster with this text in every user-provided name.
pub fn named(text: &str) -> Model {
    let mut model = healthy(6, 40);
    model.cluster = text.to_owned();
    for agent in &mut model.agents {
        (agent.host, agent.id) = (text.to_owned(), format!("{}{text}", agent.id));
        agent.attributes.insert(text.to_owned(), text.to_owned());
        agent.attributes.insert("rack".to_owned(), text.to_owned());
    }
    for framework in &mut model.frameworks {
        framework.name = text.to_owned();
        framework.page = "javascript:alert(1)".to_owned();
    }
    for task in model.tasks.iter_mut() {
        task.id = format!("{}{text}", task.id);
        task.labels = vec![(text.to_owned(), text.to_owned())];
        let mut statuses = task.statuses.to_vec();
        for status in &mut statuses {
            status.message = text.to_owned();
        }
        task.statuses = statuses.into_iter().collect();
    }
    for workload in &mut model.workloads {
        (workload.name, workload.text, workload.reason) = (text.to_owned(), text.to_owned(), text.to_owned());
        workload.details =
            serde_json::json!({"steps": [{"name": text, "inputs": [text]}], "last_failure": text, "sql": text});
    }
    model.events[0].subject = text.to_owned();
    model
}
