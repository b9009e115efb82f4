//! The pages of finished tasks that only their agents know.

use proffer_pages::history::{FinishedTasks, searches};
use proffer_pages::query::Query;
use proffer_pages::route::PageRoute;
use proffer_pages::sample::{NOW, healthy};
use proffer_pages::site::{Reply, Theme};
use proffer_pages::viewer::Viewer;
use proffer_pages::{Extras, Model, links};
use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::internal::tasks::record::Sandbox;
use proffer_proto::internal::tasks::{MissingAgent, Page, Record};
use proffer_proto::task_labels::{CPU_TIME, MEMORY_PEAK};
use proffer_proto::v1::{self, TaskState};

use crate::pages::ask;
use crate::workloads::assert_contains;

const TASK: &str = "/ui/tasks/gone-id/etl.0.a";

/// Returns a failed task of a framework that is gone.
fn record(model: &Model, sandbox: Sandbox) -> Record {
    let labels = |labels: &[(&str, &str)]| {
        let label = |(key, value): &(&str, &str)| v1::Label {
            key: (*key).to_owned(),
            value: Some((*value).to_owned()),
        };
        let labels = labels.iter().map(label).collect();
        Some(v1::Labels { labels })
    };
    let status = v1::TaskStatus {
        state: TaskState::TaskFailed.into(),
        exit_status: Some(3 << 8),
        labels: labels(&[(CPU_TIME, "7000000"), (MEMORY_PEAK, "50331648")]),
        ..Default::default()
    };
    Record {
        task: v1::Task {
            task_id: "etl.0.a".into(),
            framework_id: "gone-id".into(),
            agent_id: model.agents[0].id.as_str().into(),
            state: status.state,
            statuses: vec![status],
            labels: labels(&[("service", "etl")]),
            ..Default::default()
        },
        role: Some("data".to_owned()),
        framework_name: Some("<spark>".to_owned()),
        hostname: Some(model.agents[0].host.clone()),
        started_us: Some((NOW - 100_000) * 1000),
        ended_us: Some((NOW - 60_000) * 1000),
        sandbox: Some(sandbox.into()),
        ..Record::default()
    }
}

fn found(model: &Model, records: Vec<Record>, missing: &[&str]) -> Extras {
    let missing_agents = missing.iter().map(|host| MissingAgent {
        hostname: (*host).to_owned(),
        ..MissingAgent::default()
    });
    let page = Page {
        records,
        next_page_token: Some("5/f/t".to_owned()),
        missing_agents: missing_agents.collect(),
    };
    Extras {
        finished: Some(Ok(FinishedTasks::read(model, &page))),
        ..Extras::default()
    }
}

fn html(model: &Model, address: &str, extras: &Extras) -> String {
    match ask(model, address, Theme::System, extras) {
        Reply::Page(_, html) => html,
        Reply::Redirect(address) => address,
    }
}

#[test]
fn every_page_with_a_finished_task_shows_its_host_times_cause_and_usage() {
    let model = healthy(6, 40);
    let extras = found(&model, vec![record(&model, Sandbox::Available)], &[]);
    let host = model.agents[0].host.as_str();
    for address in [
        TASK,
        "/ui/history",
        "/ui/frameworks/gone-id",
        "/ui/services/gone-id/etl",
    ] {
        let html = html(&model, address, &extras);
        assert_contains(
            &html,
            &[host, "14:24:28", "14:25:08", "code 3", "7 s", "48 MiB", "/files/stdout"],
        );
        assert!(!html.contains("<spark>") && !html.contains("/ui/roles/data"), "{html}");
    }
    for address in ["/ui/find?q=etl.0.", "/ui/tasks/%3Cspark%3E/etl"] {
        assert_eq!(html(&model, address, &extras), TASK);
    }
    assert_contains(&html(&model, "/ui/history", &extras), &["/ui/history?after=5%2Ff%2Ft"]);
}

#[test]
fn missing_files_and_agents_are_explained() {
    let model = healthy(6, 40);
    for (sandbox, on_page, in_list) in [
        (Sandbox::Collected, "removed by the garbage collection", ">collected<"),
        (Sandbox::NeverCreated, "never started", ">none<"),
        (Sandbox::AgentDown, "has been unresponsive", ">agent is down<"),
        (Sandbox::AgentRemoved, "agent was removed", ">agent was removed<"),
    ] {
        let extras = found(&model, vec![record(&model, sandbox)], &[]);
        assert_contains(&html(&model, TASK, &extras), &[on_page]);
        assert_contains(&html(&model, "/ui/history", &extras), &[in_list]);
    }
    let failed = Extras {
        finished: Some(Err("overloaded".to_owned())),
        ..Extras::default()
    };
    let partial = found(&model, Vec::new(), &["h1", "h2", "h3", "h4"]);
    let workloads = model.workloads.iter().take(3).map(links::workload);
    let others = [
        TASK,
        &format!("{TASK}/files/stdout"),
        "/ui/history",
        "/ui/find?q=etl.0.",
    ]
    .map(str::to_owned);
    for address in workloads.chain(others) {
        assert_contains(&html(&model, &address, &partial), &["h3 is down, and 1 more"]);
        assert_contains(
            &html(&model, &address, &failed),
            &["Failed to search for finished tasks"],
        );
    }
}

#[test]
fn the_files_of_a_gone_framework_need_read_or_ownership() {
    let model = healthy(6, 40);
    for (right, role, principal, is_allowed) in [
        (Right::Read, "data", None, true),
        (Right::Read, "shop", None, false),
        (Right::List, "data", Some("anna"), false),
        (Right::Run, "data", None, false),
        (Right::Run, "data", Some("anna"), true),
    ] {
        let rights = vec![Grant {
            right: right.into(),
            roles: vec![role.to_owned()],
        }];
        let viewer = Viewer {
            name: "anna".to_owned(),
            read_only: false,
            grants: Some(Grants {
                rights,
                ..Grants::default()
            }),
        };
        let record = Record {
            principal: principal.map(str::to_owned),
            ..record(&model, Sandbox::Available)
        };
        let result = viewer.may_read(&model, &found(&model, vec![record], &[]).finished_tasks()[0]);
        assert_eq!(result.is_ok(), is_allowed, "{right:?} {role} {principal:?}");
    }
}

#[test]
fn the_page_of_a_known_task_asks_at_most_its_agent() {
    let mut model = healthy(6, 40);
    let route = PageRoute::of(&links::task(&model.tasks[0].framework_id, &model.tasks[0].id));
    let query = Query::read("", "");
    model.tasks[0].state = TaskState::TaskRunning;
    assert_eq!(searches(&model, &route, &query), []);
    model.tasks[0].state = TaskState::TaskFailed;
    let agents: Vec<_> = searches(&model, &route, &query)
        .into_iter()
        .map(|search| search.agent_id)
        .collect();
    assert_eq!(agents, [Some(model.tasks[0].agent_id.clone())]);
}
