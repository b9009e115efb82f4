//! Rendering tests for every page of the sample cluster. The pages are saved in `target/pages/html` for inspection in a
//! browser.

use std::path::{Path, PathBuf};

use proffer_pages::actions::{Action, WorkloadAction};
use proffer_pages::model::TaskList;
use proffer_pages::route::PageRoute;
use proffer_pages::sample::{NOW, extras, healthy, troubled};
use proffer_pages::site::{self, RenderRequest, Reply, Theme};
use proffer_pages::viewer::Viewer;
use proffer_pages::{Extras, Model, assets, links};
use proffer_proto::access::{Grant, Grants, Right};

pub(crate) fn ask(model: &Model, address: &str, theme: Theme, extras: &Extras) -> Reply {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let viewer = Viewer::default();
    let asked = RenderRequest {
        path,
        query,
        theme,
        viewer: &viewer,
        served_by: "10.0.0.2:5050",
        version: "0.1.0",
        links: &[],
    };
    site::reply(model, NOW, asked, extras)
}

pub(crate) fn page(model: &Model, address: &str) -> (u16, String) {
    match ask(model, address, Theme::System, &extras(model, address)) {
        Reply::Page(status, html) => (status, html),
        Reply::Redirect(other) => panic!("{address} is at {other}"),
    }
}

/// Returns the name and URL of each page.
fn addresses(model: &Model) -> Vec<(&'static str, String)> {
    let failed = model
        .tasks
        .iter()
        .find(|task| task.statuses.len() > 2 && task.id.ends_with('7'))
        .expect("one has failed");
    vec![
        ("cluster", "/ui/".to_owned()),
        ("agents", "/ui/agents".to_owned()),
        ("agent", links::agent(&model.agents[5].id)),
        ("tasks", "/ui/tasks".to_owned()),
        ("task", links::task(&failed.framework_id, &failed.id)),
        ("history", "/ui/history".to_owned()),
        ("frameworks", "/ui/frameworks".to_owned()),
        ("framework", links::framework(&model.frameworks[0].id)),
        ("roles", "/ui/roles".to_owned()),
        ("role", links::role("shop")),
        ("services", "/ui/services".to_owned()),
        ("service", links::workload(&model.workloads[0])),
        ("streaming", "/ui/streaming".to_owned()),
        ("job", links::workload(&model.workloads[2])),
        ("jobs", "/ui/jobs".to_owned()),
        ("batch-job", links::workload(&model.workloads[3])),
        ("offers", "/ui/offers".to_owned()),
        ("masters", "/ui/masters".to_owned()),
        ("maintenance", "/ui/maintenance".to_owned()),
        ("events", "/ui/events".to_owned()),
        ("find", "/ui/find?q=ch".to_owned()),
        ("keys", "/ui/keys".to_owned()),
        ("drain", format!("/ui/do/drain?agent={}", model.agents[5].id)),
        (
            "tear-down",
            format!("/ui/do/tear-down?framework={}", model.frameworks[0].id),
        ),
        (
            "scale",
            Action::on_workload(WorkloadAction::Scale, &model.workloads[0]).page(),
        ),
    ]
}

#[test]
fn pages_without_tasks_read_none() {
    for mut model in [healthy(40, 400), troubled(40, 400)] {
        let mut addresses = addresses(&troubled(40, 400));
        addresses.retain(|(_, address)| !PageRoute::of(address.split('?').next().unwrap_or_default()).needs_tasks());
        let pages = |model: &Model| -> Vec<_> {
            let written = |(_, address): &(_, String)| ask(model, address, Theme::System, &Extras::default());
            addresses.iter().map(|page| format!("{:?}", written(page))).collect()
        };
        let whole = pages(&model);
        model.tasks = TaskList::lazy(model.running(), || panic!("the tasks are read"));
        assert_eq!((addresses.len(), pages(&model)), (12, whole));
    }
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/pages/html")
}

#[test]
fn every_page_has_one_answer_and_its_parts() -> std::io::Result<()> {
    let folder = folder();
    std::fs::create_dir_all(&folder)?;
    for name in assets::names() {
        std::fs::write(folder.join(name), assets::get(name).map_or(&[][..], |(_, bytes)| bytes))?;
    }
    let static_path = format!("/ui/static/{}/", assets::hash());
    for (size, model) in [
        ("small", troubled(12, 200)),
        ("", troubled(400, 4000)),
        ("large", troubled(10_000, 20_000)),
    ] {
        for (name, address) in addresses(&model) {
            let (status, html) = page(&model, &address);
            assert_eq!(status, 200, "{address}");
            assert_eq!(html.matches("<h1").count(), 1, "{address}");
            assert!(
                html.contains("<title>") && html.contains("<main id=\"main\">"),
                "{address}"
            );
            assert!(!html.contains("javascript:"), "{address}");
            let parts = site::parts(&html);
            assert!(parts.len() > 2, "{address}: {} parts", parts.len());
            for (id, part) in parts {
                assert!(part.contains(&format!("id=\"{id}\"")), "{address}: {part}");
            }
            let html = html.replace(&static_path, "");
            for theme in ["light", "dark"] {
                let themed = html.replacen("data-theme=\"system\"", &format!("data-theme=\"{theme}\""), 1);
                std::fs::write(folder.join(format!("{name}{size}-{theme}.html")), themed)?;
            }
        }
    }
    Ok(())
}

#[test]
fn pages_of_an_empty_or_leaderless_cluster_say_what_to_do() {
    let alone = Model {
        leader: Some("127.0.0.1:5050".into()),
        ..Model::default()
    };
    for address in [
        "/ui/",
        "/ui/agents",
        "/ui/tasks",
        "/ui/frameworks",
        "/ui/roles",
        "/ui/services",
        "/ui/jobs",
        "/ui/streaming",
        "/ui/offers",
        "/ui/masters",
        "/ui/maintenance",
    ] {
        assert_eq!(page(&alone, address).0, 200, "{address}");
        let (_, leaderless) = page(&Model::default(), address);
        assert!(
            leaderless.contains("The cluster has no leader") || address != "/ui/",
            "{address}"
        );
    }
    let (status, html) = page(&Model::default(), "/ui/agents/a1");
    assert_eq!(status, 200, "nobody knows whether it is there");
    assert!(html.contains("The cluster has no leader"));
    assert!(page(&alone, "/ui/").1.contains("proffer agent"));
}

#[test]
fn text_of_users_stays_text() {
    let evil = "<script>alert(1)</script>\"'><img src=x onerror=alert(1)>\u{202e}";
    let model = proffer_pages::sample::named(evil);
    for (_, address) in addresses_of(&model) {
        let (_, html) = page(&model, &address);
        assert!(!html.contains("<script>alert") && !html.contains("<img"), "{address}");
        assert!(!html.contains('\u{202e}'), "{address}");
        assert!(!html.contains("javascript:"), "{address}");
        assert!(
            html.contains("&lt;script&gt;") || html.contains("&#60;script&#62;"),
            "{address}: the text is there"
        );
    }
    let (_, html) = page(
        &model,
        &format!("/ui/find?q={}", proffer_pages::text::encoded(evil, "")),
    );
    assert!(!html.contains("<script>alert") && !html.contains("<img"));
}

fn addresses_of(model: &Model) -> Vec<(&'static str, String)> {
    let task = &model.tasks[0];
    vec![
        ("cluster", "/ui/".to_owned()),
        ("agents", "/ui/agents".to_owned()),
        ("agent", links::agent(&model.agents[0].id)),
        ("tasks", "/ui/tasks".to_owned()),
        ("task", links::task(&task.framework_id, &task.id)),
        ("framework", links::framework(&model.frameworks[0].id)),
        ("services", "/ui/services".to_owned()),
        ("service", links::workload(&model.workloads[0])),
        ("job", links::workload(&model.workloads[2])),
        ("jobs", "/ui/jobs".to_owned()),
        ("batch-job", links::workload(&model.workloads[3])),
        ("events", "/ui/events".to_owned()),
    ]
}

#[test]
fn a_shortened_id_leads_to_the_whole_one() {
    let model = healthy(30, 100);
    let id = &model.agents[7].id;
    let elsewhere = |address: &str| match ask(&model, address, Theme::System, &Extras::default()) {
        Reply::Redirect(address) => address,
        Reply::Page(status, _) => panic!("{address}: {status}"),
    };
    assert_eq!(
        elsewhere(&format!("/ui/agents/{}", model.agents[7].host)),
        links::agent(id)
    );
    let task = &model.tasks[77];
    let framework = &task.framework_id[..task.framework_id.len() - 1];
    let whole = links::task(&task.framework_id, &task.id);
    assert_eq!(elsewhere(&links::task(framework, &task.id)), whole);
    assert_eq!(elsewhere(&format!("/ui/find?q={id}")), links::agent(id));
    // An ambiguous prefix lists both matches.
    let (status, html) = page(&model, "/ui/agents/5f1c9a-8-A0001");
    assert_eq!((status, html.matches("<tr data-key").count()), (404, 10));
    assert_eq!(page(&model, "/ui/agents/nothing").0, 404);
    assert_eq!(page(&model, "/ui/nothing").0, 404);
}

#[test]
fn filters_and_orders_are_in_the_address() {
    let model = troubled(400, 4000);
    let rows = |address: &str| page(&model, address).1.matches("<tr data-key").count();
    assert_eq!(rows("/ui/agents"), 100);
    assert_eq!(rows("/ui/agents?state=silent"), 9);
    let host = &model.agents[3].host;
    assert_eq!(rows(&format!("/ui/agents?q={host}")), 1);
    assert_eq!(rows("/ui/agents?state=silent&q=nothing"), 0);
    let (_, html) = page(&model, "/ui/agents?state=silent&q=nothing");
    assert!(html.contains("None of 400 agents matches."), "{html}");
    let (_, html) = page(&model, "/ui/tasks?sort=-cpus&state=failed");
    assert!(html.contains("aria-sort=\"descending\"") && html.contains("it exceeded its memory limit of 512 MiB"));
}

#[test]
fn who_only_reads_has_no_buttons() {
    let model = healthy(6, 40);
    let viewer = Viewer {
        read_only: true,
        ..Viewer::default()
    };
    let path = links::agent(&model.agents[0].id);
    let asked = RenderRequest {
        path: &path,
        query: "",
        theme: Theme::Dark,
        viewer: &viewer,
        served_by: "",
        version: "",
        links: &[],
    };
    let Reply::Page(_, html) = site::reply(&model, NOW, asked, &Extras::default()) else {
        panic!("no page")
    };
    assert!(!html.contains("/ui/do/") && html.contains("data-theme=\"dark\""));
    assert!(page(&model, &path).1.contains("/ui/do/drain"));
}

#[test]
fn changes_of_services_are_requests_of_their_schedulers() {
    let model = healthy(6, 40);
    let service = &model.workloads[0];
    let action = Action::on_workload(WorkloadAction::Scale, service);
    let (_, html) = page(&model, &action.page());
    assert!(
        html.contains("proffer service scale checkout") && html.contains("value=\"41\""),
        "{html}"
    );
    let form = |text: &str| proffer_pages::query::Query::read("/ui/do/scale", text);
    let call = action.call(&model, &form("instances=7&version=41")).unwrap();
    let ask = call.ask.unwrap();
    assert_eq!(
        (ask.method.as_str(), ask.path.as_str()),
        ("POST", "/v1/services/checkout/scale?version=41")
    );
    assert_eq!(ask.body(), b"{\"instances\":7}");
    assert!(
        action
            .call(&model, &form("instances=many"))
            .unwrap_err()
            .contains("must be a whole number")
    );
    let remove = Action::on_workload(WorkloadAction::Remove, service);
    assert!(
        remove
            .call(&model, &form("name=search"))
            .unwrap_err()
            .contains("type `checkout`")
    );
    assert_eq!(
        remove.call(&model, &form("name=checkout")).unwrap().ask.unwrap().method,
        "DELETE"
    );
}

#[test]
fn a_change_needs_its_permission_for_the_role_of_its_object() {
    let model = healthy(6, 40);
    let (service, task) = (&model.workloads[0], &model.tasks[0]);
    let kill = Action::Kill {
        framework: task.framework_id.clone(),
        task: task.id.clone(),
    };
    let changes = [
        (
            Action::on_workload(WorkloadAction::Scale, service),
            Right::Run,
            service.role.as_str(),
        ),
        (kill, Right::Manage, task.role.as_str()),
        (Action::Quota("ads".to_owned()), Right::Manage, "ads"),
    ];
    let viewer = |right: Right, role: &str| Viewer {
        name: "anna".to_owned(),
        read_only: false,
        grants: Some(Grants {
            rights: vec![Grant {
                right: right.into(),
                roles: vec![role.to_owned()],
            }],
            ..Grants::default()
        }),
    };
    for (action, right, role) in &changes {
        assert_eq!(viewer(*right, role).may_change(&model, action), Ok(()), "{action:?}");
        for other in [viewer(*right, "other"), viewer(Right::Read, "all")] {
            let why = other.may_change(&model, action).unwrap_err();
            assert!(why.contains(&format!("grant anna {} {role}", right.name())), "{why}");
        }
    }
    let drain = Action::Drain(model.agents[0].id.clone());
    assert!(viewer(Right::Operate, "").may_change(&model, &drain).is_ok());
    assert!(viewer(Right::Run, "all").may_change(&model, &drain).is_err());
    assert!(viewer(Right::Read, &task.role).may_read(&model, task).is_ok());
    assert!(viewer(Right::List, "all").may_read(&model, task).is_err());
}
