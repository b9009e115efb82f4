//! The reasons for waiting.

use proffer_sdk::RequestOptions;
use proffer_sdk::offers::TaskShape;
use proffer_sdk::operations::{reserved, scalar};
use proffer_sdk::proto::v1::master::response::explain::reason::Kind;
use proffer_sdk::proto::v1::master::response::explain::{Claim, Holder, Reason};
use proffer_sdk::proto::v1::master::response::get_agents::Agent;
use proffer_sdk::proto::v1::quota::{QuotaConfig, QuotaUsage};
use proffer_sdk::proto::v1::{AgentInfo, MachineId, TimeInfo, maintenance, value};
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitCause, WaitingTasks};

const ROLE: &str = "team/batch";

/// A cluster of agents with 4 CPUs, of which these are in use.
fn cluster(used: &[f64]) -> ClusterSnapshot {
    let mut cluster = ClusterSnapshot::default();
    for (index, used) in used.iter().enumerate() {
        cluster.agents.push(Agent {
            agent_info: AgentInfo {
                id: Some(format!("a{index}").as_str().into()),
                hostname: format!("h{index}"),
                ..Default::default()
            },
            active: true,
            total_resources: vec![scalar("cpus", 4.0)],
            allocated_resources: vec![scalar("cpus", *used)],
            ..Default::default()
        });
    }
    cluster
}

fn explain(cluster: &ClusterSnapshot, cpus: f64, gang: u32, one_per_host: bool) -> (WaitCause, String) {
    let mut options = RequestOptions::default();
    (options.gang, options.one_per_host) = (true, one_per_host);
    let shape = TaskShape::default().cpus(cpus);
    let tasks = WaitingTasks::new(ROLE, &shape).request(gang, &options);
    let reason = cluster.explain(&tasks.hide_quota(|role| role == "secret"));
    (reason.cause, reason.to_string())
}

fn report(cluster: &mut ClusterSnapshot, kind: Kind, holder: Option<(&str, &str)>) {
    let holders = holder.map(|(framework, role)| Holder {
        framework_id: framework.into(),
        framework_name: framework.to_owned(),
        role: role.to_owned(),
        offers: 1,
        ..Default::default()
    });
    let reason = Reason {
        kind: kind.into(),
        agents: 1,
        until: Some(TimeInfo {
            nanoseconds: 60_000_000_000,
        }),
        role: Some("team".to_owned()),
        resource: Some("cpus".to_owned()),
        holders: holders.into_iter().collect(),
        ..Default::default()
    };
    cluster.claims = vec![Claim {
        framework_id: "own".into(),
        role: ROLE.to_owned(),
        reasons: vec![reason],
        ..Default::default()
    }];
}

#[test]
fn the_limit_of_an_ancestor_comes_first_unless_a_reservation_suffices() {
    let mut cluster = cluster(&[3.0, 0.0]);
    let cpus = |value| [("cpus".to_owned(), value::Scalar { value })].into();
    cluster.quota.configs.push(QuotaConfig {
        role: "team".to_owned(),
        limits: cpus(4.0),
        ..Default::default()
    });
    cluster.quota.usage.push(QuotaUsage {
        role: "team".to_owned(),
        allocated: cpus(3.0),
        ..Default::default()
    });
    let full = "the quota of role team has 4 cpus; 3 are in use, and the task needs 2";
    assert_eq!(explain(&cluster, 2.0, 1, false), (WaitCause::Quota, full.to_owned()));
    let never = "the quota of role team has 4 cpus, and the 3 tasks need 6: more than the whole limit";
    assert_eq!(explain(&cluster, 2.0, 3, false).1, never);
    assert_eq!(explain(&cluster, 1.0, 1, false).0, WaitCause::Offer);
    cluster.agents[1]
        .total_resources
        .push(reserved(scalar("cpus", 2.0), ROLE));
    assert_eq!(explain(&cluster, 2.0, 1, false).0, WaitCause::Offer);
}

#[test]
fn each_agent_is_counted_under_its_first_obstacle() {
    let mut cluster = cluster(&[3.0, 0.0, 0.0, 0.0, 0.0]);
    (cluster.agents[1].disk_full, cluster.agents[1].deactivated) = (Some(true), Some(true));
    cluster.agents[2].drain_info = Some(Default::default());
    cluster.agents[3].total_resources.push(scalar("gpus", 1.0));
    report(&mut cluster, Kind::Gpus, None);
    cluster.maintenance.windows.push(maintenance::Window {
        machine_ids: vec![MachineId {
            hostname: Some("H4".to_owned()),
            ..Default::default()
        }],
        ..Default::default()
    });
    let expected = "5 agents: 1 has less than 2 cpus free (largest 1), 1 has GPUs, and the framework lacks the capability \
                    GPU_RESOURCES, 1 has a full disk, 1 is being drained, 1 is scheduled for maintenance";
    assert_eq!(
        explain(&cluster, 2.0, 1, false),
        (WaitCause::Agents, expected.to_owned())
    );
}

#[test]
fn a_gang_needs_room_for_all_members() {
    let cluster = cluster(&[0.0, 3.0]);
    assert_eq!(explain(&cluster, 2.0, 2, false).0, WaitCause::Offer);
    let expected = "the agents have room for 1 of the 2 tasks, 1 has less than 2 cpus free (largest 1)";
    assert_eq!(explain(&cluster, 2.0, 2, true).1, expected);
}

#[test]
fn the_master_reports_what_keeps_free_resources_away() {
    let mut cluster = cluster(&[2.0]);
    for (kind, holder, expected) in [
        (Kind::Limit, None, "the quota of role team has too little cpus left"),
        (
            Kind::Guarantees,
            None,
            "the free resources are kept for the guarantees of other roles",
        ),
        (
            Kind::Held,
            Some(("spark", "secret")),
            "the free resources are in the offers of another role",
        ),
        (
            Kind::Gang,
            Some(("jobs", "hpc")),
            "resources on 1 agent are held for jobs (hpc), expected to start by 1970-01-01T00:01:00Z",
        ),
    ] {
        report(&mut cluster, kind, holder);
        assert_eq!(explain(&cluster, 1.0, 1, false).1, expected);
    }
    report(&mut cluster, Kind::Gang, Some(("own", ROLE)));
    let expected = "the only agent has less than 4 cpus free (largest 2); resources on 1 agent are held for the first in line \
                    of role team/batch, expected to start by 1970-01-01T00:01:00Z";
    assert_eq!(explain(&cluster, 4.0, 1, false).1, expected);
}
