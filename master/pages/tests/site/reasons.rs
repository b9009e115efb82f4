//! Tests that detail pages explain an object's state and offer the right actions.

use proffer_pages::actions::{Action, WorkloadAction};
use proffer_pages::model::Workload;
use proffer_pages::sample::{healthy, troubled};
use proffer_pages::site::{Reply, Theme};
use proffer_pages::{Extras, links};
use proffer_proto::v1::master::response::Explain;
use proffer_proto::v1::master::response::explain::reason::Kind;
use proffer_proto::v1::master::response::explain::{Claim, Reason};
use proffer_proto::v1::scheduler::subject::Condition;
use serde_json::json;

use crate::pages::{ask, page};

#[test]
fn agents_and_tasks_show_what_they_hold_and_what_they_use() {
    let model = healthy(40, 400);
    let task = &model.tasks[0];
    let (_, html) = page(&model, &links::task(&task.framework_id, &task.id));
    for shown in [
        "in use",
        "Memory in use",
        "The last 30 minutes: in use ",
        "0.5 allocated",
    ] {
        assert!(html.contains(shown), "{shown}: {html}");
    }
    let agent = model
        .agents
        .iter()
        .find(|agent| agent.tasks > 1)
        .expect("an agent has tasks");
    let (_, html) = page(&model, &links::agent(&agent.id));
    for shown in ["cpus in use", "Resource pressure", "disk 11 % now", "sort=cpus-in-use"] {
        assert!(html.contains(shown), "{shown}: {html}");
    }
    let (_, html) = page(&model, &links::role("shop"));
    assert!(html.contains("% in use"), "{html}");
}

#[test]
fn a_task_that_was_not_launched_says_what_it_waits_for() {
    let model = healthy(6, 40);
    let framework = &model.frameworks[0];
    let mut reason = Reason {
        agents: 6,
        ..Reason::default()
    };
    reason.set_kind(Kind::InUse);
    let claim = Claim {
        role: "shop".to_owned(),
        reasons: vec![reason],
        ..Claim::default()
    };
    let extras = Extras {
        explanation: Some(Ok(Explain {
            claims: vec![claim],
            ..Explain::default()
        })),
        ..Extras::default()
    };
    let address = links::task(&framework.id, "checkout.new");
    let Reply::Page(status, html) = ask(&model, &address, Theme::System, &extras) else {
        panic!("no page")
    };
    assert_eq!(status, 404);
    assert!(
        html.contains("has not launched it yet") && html.contains("everything is in use"),
        "{html}"
    );
}

#[test]
fn a_roll_out_that_failed_says_why_and_offers_the_way_back() {
    let mut model = healthy(6, 40);
    let service = Workload {
        condition: Condition::Bad,
        text: "A roll-out of checkout was reverted.".to_owned(),
        reason: "the canary failed: exit code 1".to_owned(),
        finding: "service-failing".to_owned(),
        ..model.workloads[0].clone()
    };
    model.workloads[0] = service.clone();
    let (_, html) = page(&model, &links::workload(&service));
    assert!(
        html.contains("A roll-out of checkout was reverted</h1>") && html.contains("the canary failed: exit code 1")
    );
    let back = Action::on_workload(WorkloadAction::RollBack, &service)
        .page()
        .replace('&', "&#38;");
    assert!(html.contains(&back), "{html}");
    let (_, overview) = page(&model, "/ui/");
    assert!(overview.contains("A roll-out of checkout was reverted."));
}

#[test]
fn the_slowest_step_is_marked_while_it_holds_up_others() {
    let mut model = healthy(6, 40);
    let address = links::workload(&model.workloads[2]);
    let slow = |html: &str| {
        let step = html.split("class=\"slow\"><title>").nth(1)?;
        Some(step.split('<').next()?.to_owned())
    };
    assert_eq!(slow(&page(&model, &address).1).as_deref(), Some("won"));
    // With more workers the job keeps up.
    let steps = model.workloads[2].details["steps"].as_array_mut().expect("steps");
    steps[2]["busy"] = json!(60);
    assert_eq!(slow(&page(&model, &address).1), None);
    let (_, html) = page(&model, &address);
    assert!(
        html.contains("Rows read per second") && html.contains("a minute</small>"),
        "{html}"
    );
}

#[test]
fn the_question_says_what_follows_from_what_is_typed() {
    let model = healthy(6, 40);
    let address = Action::on_workload(WorkloadAction::Scale, &model.workloads[0]).page();
    let (_, before) = page(&model, &address);
    assert!(before.contains("It is configured for 4 instances") && before.contains("Preview"));
    let (_, html) = page(&model, &format!("{address}&instances=6"));
    assert!(
        html.contains("2 instances start now: on ") && html.contains("value=\"6\""),
        "{html}"
    );
    let agent = troubled(40, 400).agents[5].clone();
    let (_, drain) = page(&troubled(40, 400), &Action::Drain(agent.id).page());
    assert!(drain.contains("capacity for"), "{drain}");
}
