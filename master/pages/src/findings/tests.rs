//! Tests that each kind of finding appears and clears with its condition.

use std::collections::BTreeSet;

use proffer_proto::v1::Metric;
use proffer_proto::v1::master::response::{GetState, GetTasks};

use super::*;
use crate::model::{AgentState, FrameworkState};
use crate::model_builder::{Responses, metric};
use crate::sample::{NOW, healthy, troubled};

fn kinds(model: &Model) -> Vec<&'static str> {
    findings(model, NOW).iter().map(|finding| finding.kind).collect()
}

fn sentence(model: &Model, kind: &str) -> String {
    let findings = findings(model, NOW);
    let found = findings.iter().find(|finding| finding.kind == kind);
    found
        .unwrap_or_else(|| panic!("no {kind} in {findings:?}"))
        .sentence
        .clone()
}

#[test]
fn a_healthy_cluster_has_nothing_to_look_at() {
    let model = healthy(100, 1000);
    let findings = evaluate(&model, NOW, &[]);
    assert_eq!(findings.list, []);
    let said = headline(&model, &findings);
    assert_eq!(said.title, "The cluster is healthy");
    assert_eq!(
        said.line,
        "All 100 agents are connected, 950 tasks are running, and all masters are in sync."
    );
}

#[test]
fn mixed_versions_are_a_note_that_counts_each_version() {
    let mut model = healthy(3, 10);
    model.agents[0].version = String::new();
    assert_eq!(kinds(&model), [""; 0]);
    model.agents[1].version = "0.1.4+0a1b2c3d".to_owned();
    let found = evaluate(&model, NOW, &[]);
    assert_eq!(headline(&model, &found).title, "The cluster is healthy");
    let finding = &found.list[0];
    assert_eq!(
        (
            finding.sentence.as_str(),
            finding.reason.as_str(),
            finding.command.as_str()
        ),
        (
            "The cluster runs 2 versions.",
            "0.1.0 on 3 masters and 1 agent; 0.1.4+0a1b2c3d on 1 agent.",
            "proffer agents"
        )
    );
    let canary = "mixed-versions=0.1.4+0a1b2c3d".parse().unwrap();
    assert_eq!(evaluate(&model, NOW, &[canary]).list, []);
    model.masters[1].version = "0.1.4+0a1b2c3d".to_owned();
    assert_eq!(findings(&model, NOW)[0].command, "proffer masters ls");
    // An older leader reports nothing.
    let mut report = Report::new(&healthy(3, 10), &[]);
    for _ in 0..2 {
        report.add_mixed_versions(&model, &[]);
        assert_eq!(report.findings, findings(&model, NOW));
    }
}

#[test]
fn a_waiting_role_learns_for_whom_resources_are_held() {
    let mut model = troubled(400, 4000);
    model.roles.values_mut().for_each(|role| role.limits.clear());
    for agent in &mut model.agents {
        agent.allocated = crate::model::Amounts {
            gpus: agent.total.gpus,
            ..Default::default()
        };
    }
    let reason = |model: &Model| {
        let mut findings = findings(model, NOW).into_iter();
        findings.find(|finding| finding.kind == "role-waits").unwrap().reason
    };
    assert_eq!(reason(&model), "They are in use or offered.");
    let held = |role: Option<&str>, cpus, gpus| {
        let amounts = crate::model::Amounts {
            cpus,
            gpus,
            ..Default::default()
        };
        (role.map(str::to_owned), amounts)
    };
    model.held = vec![
        held(None, 0, 1000),
        held(Some("ads"), 0, 2000),
        held(Some("shop"), 1000, 0),
    ];
    assert_eq!(
        reason(&model),
        "3 held for waiting tasks of ads, another role; any others are in use or offered."
    );
}

#[test]
fn the_worst_comes_first_and_similar_things_share_a_line() {
    let model = troubled(400, 4000);
    assert_eq!(
        kinds(&model),
        ["agent-away", "framework-away", "drain-slow", "role-waits"]
    );
    let sentence = sentence(&model, "agent-away");
    assert!(
        sentence.starts_with("9 agents are unresponsive, all of them in rack "),
        "{sentence}"
    );
    let findings = evaluate(&model, NOW, &[]);
    assert_eq!(findings.issue_count(), 3, "a note is nothing to look at");
    assert_eq!(
        headline(&model, &findings).title,
        "The cluster is running, with 3 issues"
    );
}

#[test]
fn conditions_count_when_they_have_held() {
    let mut model = healthy(10, 10);
    model.masters[2].is_reachable = Some(false);
    model.masters[2].unreachable_since = Some(NOW - 9_000);
    assert_eq!(kinds(&model), [""; 0]);
    model.masters[2].unreachable_since = Some(NOW - 10_000);
    assert_eq!(
        sentence(&model, "no-spare-master"),
        "10.0.0.3:5050 is unreachable: one more failure would lose the quorum."
    );
    // The start time is unknown.
    model.masters[2].unreachable_since = None;
    assert_eq!(kinds(&model), ["no-spare-master"]);
    model.masters[2].role = "learner";
    assert_eq!(kinds(&model), ["master-unpromoted"]);
    model.masters = healthy(10, 10).masters;

    let framework = &mut model.frameworks[0];
    (framework.state, framework.since, framework.tasks) = (FrameworkState::Disconnected, Some(NOW - 10_000), 4120);
    let found = &findings(&model, NOW)[0];
    assert_eq!(found.sentence, "services is disconnected.");
    assert_eq!(
        found.reason,
        "Its 4,120 tasks are killed in 6 d 23 h. Restart its scheduler."
    );
    (model.frameworks[0].tasks, model.frameworks[0].is_shared) = (0, true);
    assert!(findings(&model, NOW)[0].reason.starts_with("It accepts no requests"));
    model.frameworks[0].is_shared = false;
    assert_eq!(kinds(&model), [""; 0], "nothing is lost");
    (model.frameworks[0].state, model.frameworks[0].since) = (FrameworkState::Throttled, Some(NOW - 10_000));
    assert_eq!(kinds(&model), ["offers-held"]);
    model.frameworks[0].state = FrameworkState::Active;

    (model.agents[0].state, model.elected) = (AgentState::Recovered, Some(NOW - 4_000));
    assert_eq!(kinds(&model), [""; 0]);
    model.elected = Some(NOW - 5_000);
    assert_eq!(
        sentence(&model, "agents-returning"),
        "9 of 10 agents have reregistered since the election at 14:26."
    );
    let agent = &mut model.agents[0];
    (agent.state, agent.since, agent.grace, agent.tasks) = (AgentState::Draining, Some(NOW - 89_000), Some(30_000), 2);
    assert_eq!(kinds(&model), [""; 0]);
    model.agents[0].since = Some(NOW - 90_000);
    let host = model.agents[0].host.clone();
    assert_eq!(
        sentence(&model, "drain-slow"),
        format!("{host} has been draining for 1 min 30 s: 2 tasks have not stopped.")
    );
    model.agents[0].state = AgentState::Active;

    model.state_bytes = Some((210, 256));
    assert_eq!(kinds(&model), ["space-low"]);
    model.state_bytes = None;

    let role = model.roles.get_mut("research").unwrap();
    (role.waiting, role.waiting_since) = (1, Some(NOW - 60_000));
    role.used.insert("gpus".to_owned(), 4000);
    assert_eq!(sentence(&model, "role-starved"), "research has 4 of 8 guaranteed gpus.");

    model.leader = None;
    assert_eq!(kinds(&model), ["no-leader"], "nothing else is known");
}

#[test]
fn agents_are_away_long_before_they_are_unreachable() {
    for (state, least) in [(AgentState::Disconnected, 3_000), (AgentState::Recovered, 10_000)] {
        let mut model = healthy(2, 0);
        model.elected = Some(NOW - 1_000);
        (model.agents[0].state, model.agents[0].since) = (state, Some(NOW - least + 1));
        assert_eq!(kinds(&model), [""; 0]);
        model.agents[0].since = Some(NOW - least);
        assert_eq!(kinds(&model), ["agent-away"]);
        model.agents[1].state = state;
        let said = headline(&model, &evaluate(&model, NOW, &[]));
        assert_eq!(said.title, "All agents are unresponsive");
        assert!(said.line.starts_with("0 of 2 agents are connected"), "{said:?}");
    }
}

#[test]
fn a_broken_default_network_is_a_finding_but_one_that_was_never_used_is_not() {
    let mut model = healthy(2, 0);
    let attributes = &mut model.agents[0].attributes;
    attributes.insert("no-default-network".to_owned(), "the firewall drops it".to_owned());
    assert_eq!(kinds(&model), [""; 0]);
    let attributes = &mut model.agents[0].attributes;
    attributes.insert("default-network-failed".to_owned(), "true".to_owned());
    assert_eq!(kinds(&model), ["network-failed"]);
    assert_eq!(findings(&model, NOW)[0].reason, "the firewall drops it");
}

#[test]
fn names_in_advised_commands_are_quoted() {
    let mut model = healthy(2, 0);
    (model.frameworks[0].state, model.frameworks[0].name) = (FrameworkState::Throttled, "*".to_owned());
    assert_eq!(findings(&model, NOW)[0].command, "proffer why '*'");
}

#[test]
fn a_master_that_a_larger_group_can_spare_is_a_warning() {
    let mut model = healthy(2, 0);
    model.masters.extend_from_within(1..);
    model.masters[2].is_reachable = Some(false);
    assert_eq!(sentence(&model, "master-away"), "10.0.0.3:5050 is unreachable.");
}

#[test]
fn services_and_jobs_are_told_of_when_it_has_lasted() {
    let mut model = healthy(10, 100);
    let service = &mut model.workloads[0];
    (service.finding, service.since) = ("service-short".to_owned(), Some(NOW - 59_000));
    service.text = "checkout has 3 of 4 instances.".to_owned();
    assert_eq!(kinds(&model), [""; 0]);
    model.workloads[0].since = Some(NOW - 60_000);
    let found = &findings(&model, NOW)[0];
    assert_eq!((found.kind, found.severity), ("service-short", Severity::Warn));
    assert_eq!(found.sentence, "checkout has 3 of 4 instances.");
    assert_eq!(found.command, "proffer service show checkout");
    let ready = model.workloads[0]
        .metrics
        .iter_mut()
        .find(|metric| metric.name == "ready");
    ready.unwrap().value = 0.0;
    model.workloads[0].since = Some(NOW - 20_000);
    assert_eq!(
        findings(&model, NOW)[0].severity,
        Severity::Bad,
        "fewer than it must have"
    );
    model.workloads[0].finding = "of-a-later-version".to_owned();
    assert_eq!(kinds(&model), [""; 0]);
    // Many findings of one kind are combined.
    let job = model.workloads[2].clone();
    for index in 0..12 {
        let mut job = job.clone();
        (job.name, job.finding) = (format!("job-{index}"), "job-behind".to_owned());
        model.workloads.push(job);
    }
    assert_eq!(sentence(&model, "job-behind"), "12 jobs are lagging or not running.");
}

#[test]
fn a_standing_queue_delay_is_reported_after_a_grace_period() {
    let read = |delayed_for_ms| {
        let metrics = [
            (metric::queue_delay("agents"), 1_500.0),
            (metric::queue_delayed_for("agents"), delayed_for_ms),
        ];
        let metrics = metrics.map(|(name, value)| Metric {
            name,
            value: Some(value),
        });
        let responses = Responses {
            metrics: metrics.into(),
            ..Responses::default()
        };
        Model {
            leader: Some("m1:5050".to_owned()),
            ..Model::read(NOW, &GetState::default(), GetTasks::default(), &responses)
        }
    };
    assert_eq!(kinds(&read(9_000.0)), [""; 0]);
    let model = read(10_000.0);
    assert_eq!(
        sentence(&model, "master-overloaded"),
        "The leader is overloaded: requests wait 1.5 s in its `agents` queue."
    );
    let rule: IgnoreRule = "master-overloaded=agents".parse().unwrap();
    assert_eq!(rule.to_string(), "master-overloaded=agents");
    assert_eq!(Report::new(&model, &[rule]).ignored, 1);
}

#[test]
fn a_report_survives_json_unless_it_has_an_unknown_kind() {
    let json = serde_json::to_string(&Report::new(&troubled(40, 400), &[])).unwrap();
    let decoded: Report = serde_json::from_str(&json).unwrap();
    assert_eq!(serde_json::to_string(&decoded).unwrap(), json);
    assert!(serde_json::from_str::<Report>(&json.replace("agent-away", "of-a-later-version")).is_err());
}

#[test]
fn what_is_known_is_left_out_and_counted() {
    let model = troubled(400, 4000);
    let all = evaluate(&model, NOW, &[]);
    let known: Vec<IgnoreRule> = ["agent-away", "framework-away=etl", "drain-slow=other"]
        .map(|text| text.parse().unwrap())
        .into();
    let rest = evaluate(&model, NOW, &known);
    assert_eq!((rest.list.len(), rest.ignored), (all.list.len() - 2, 10));
    let one: IgnoreRule = format!("agent-away={}", all.list[0].names[0]).parse().unwrap();
    let rest = evaluate(&model, NOW, &[one]);
    assert!(rest.list[0].sentence.starts_with("8 agents"), "{:?}", rest.list[0]);
    assert!(
        "nothing"
            .parse::<IgnoreRule>()
            .unwrap_err()
            .contains("accepted: no-leader, ")
    );
}

#[test]
fn alert_rules_have_the_names_of_findings() {
    let rules = include_str!("../../../../packaging/monitoring/alerts.yml");
    let names = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let names: BTreeSet<&str> = names.filter(|name| *name != "target-down").collect();
    assert_eq!(names, KINDS.map(|(kind, _)| kind).into());
}

#[test]
fn a_lost_volume_names_the_command_that_gives_it_up() {
    use proffer_proto::internal::link::{Problem, problem};
    use proffer_proto::v1::resource::{DiskInfo, ReservationInfo, disk_info};

    let mut model = healthy(4, 40);
    let service = model.workloads[0].clone();
    let instance = format!("{}.2", service.name);
    let ids = [format!("{instance}.set.0"), format!("{instance}.old.0")];
    model.workloads[0].details["volumes"] = serde_json::json!([ids[0]]);
    model.agents[1].problems = Vec::from(ids.clone().map(|id| Problem {
        kind: Some(problem::Kind::VolumeLost.into()),
        detail: Some("/x is missing".to_owned()),
        volume: Some(proffer_proto::v1::Resource {
            reservations: vec![ReservationInfo {
                role: Some(service.role.clone()),
                ..Default::default()
            }],
            disk: Some(Box::new(DiskInfo {
                persistence: Some(disk_info::Persistence { id, principal: None }),
                ..Default::default()
            })),
            ..Default::default()
        }),
    }));
    let found = findings(&model, NOW);
    let replace = format!("`proffer service replace {instance} --destroy-volumes`.");
    let destroy = format!(
        "`proffer volumes destroy {} {instance}.old.0 --role {}`.",
        model.agents[1].id, service.role
    );
    assert!(
        found[0].reason.ends_with(&replace) && found[1].reason.ends_with(&destroy),
        "{found:?}"
    );
    let rule = format!("volume-lost={}", ids[0]).parse().unwrap();
    assert_eq!(evaluate(&model, NOW, &[rule]).list, found[1..]);
}
