//! Multi-tenancy tests against a scripted master.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::v1::master::response::{GetAgents, GetFrameworks, get_agents, get_frameworks};
use proffer_proto::v1::scheduler::call;
use proffer_proto::v1::{AgentInfo, FrameworkInfo, Offer, TaskInfo, TaskState, TaskStatus, master};
use proffer_sdk::testing::{self, FakeMaster};
use tempfile::TempDir;
use tower::ServiceExt as _;

use super::*;
use crate::{Config, Handle};

mod after_ready;
mod claims;
mod references;
mod shares;

/// A scheduler with the role `base` and the framework user root.
struct Bench {
    master: FakeMaster,
    services: Handle,
    _directory: TempDir,
}

impl Bench {
    async fn start() -> Self {
        let (mut master, directory) = (FakeMaster::start().await, tempfile::tempdir().unwrap());
        let framework = get_frameworks::Framework {
            framework_info: FrameworkInfo {
                id: Some("framework-1".into()),
                user: "root".to_owned(),
                ..FrameworkInfo::default()
            },
            ..Default::default()
        };
        let answer = master::Response {
            get_frameworks: Some(GetFrameworks {
                frameworks: vec![framework],
                ..Default::default()
            }),
            ..Default::default()
        };
        master.answer_operator(master::call::Type::GetFrameworks, answer);
        let mut config = Config::new(master.masters(), directory.path());
        config.program.role = "base".to_owned();
        let services = crate::run(config).await.unwrap();
        assert_eq!(master.subscribe().await.framework_info.roles, ["base"]);
        let bench = Self {
            master,
            services,
            _directory: directory,
        };
        bench.until(|catalogue| catalogue.connected).await;
        bench
    }

    async fn until(&self, query: impl FnMut(&Catalogue) -> bool) {
        let found = tokio::time::timeout(Duration::from_secs(60), self.services.remote().wait_for(query)).await;
        found.unwrap().unwrap();
    }

    /// Makes a request such as `GET /v1/services`.
    async fn ask(&self, caller: &Caller, line: &str, body: &str) -> (u16, Value) {
        let (method, path) = line.split_once(' ').unwrap();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "localhost");
        let request = request
            .extension(caller.clone())
            .body(Body::from(body.to_owned()))
            .unwrap();
        let answer = router(self.services.remote().clone()).oneshot(request).await.unwrap();
        let status = answer.status().as_u16();
        let body = to_bytes(answer.into_body(), usize::MAX).await.unwrap();
        let text = || String::from_utf8_lossy(&body).into();
        (status, serde_json::from_slice(&body).unwrap_or_else(|_| text()))
    }

    async fn put(&self, caller: &Caller, id: &str, fields: &str) -> (u16, Value) {
        let body = format!("{{id: {id}, {fields}}}");
        self.ask(caller, &format!("PUT /v1/services/{id}"), &body).await
    }

    fn status(&self, id: &str) -> crate::ServiceStatus {
        self.services.remote().catalogue().services[id].clone()
    }

    /// Adds the agent to the masters' list, once a service with volumes waits for that.
    async fn list_agent(&self, id: &str) {
        let waits = |catalogue: &Catalogue| catalogue.services[id].instances[0].pending_reason.is_some();
        self.until(waits).await;
        let agent = get_agents::Agent {
            agent_info: AgentInfo {
                id: Some("a1".into()),
                ..AgentInfo::default()
            },
            active: true,
            ..Default::default()
        };
        let answer = master::Response {
            get_agents: Some(GetAgents {
                agents: vec![agent],
                ..Default::default()
            }),
            ..Default::default()
        };
        self.master.answer_operator(master::call::Type::GetAgents, answer);
        self.until(|catalogue| !waits(catalogue)).await;
    }

    async fn launch_on(&mut self, role: &str) -> Vec<TaskInfo> {
        self.master.offers(vec![offer(role)]);
        let operations = self.master.accept().await.operations.into_iter();
        let launches = operations.filter_map(|operation| operation.launch);
        launches.flat_map(|launch| launch.task_infos).collect()
    }

    async fn subscribes_to(&mut self, roles: &[&str]) {
        loop {
            let update = self.master.call(call::Type::UpdateFramework).await.update_framework;
            if update.unwrap().framework_info.roles == roles {
                return;
            }
        }
    }
}

fn offer(role: &str) -> Offer {
    let mut offer = testing::offer(role, "a1", 8.0, 8192.0, 31_000..=31_009);
    let infos = offer.resources.iter_mut().map(|resource| &mut resource.allocation_info);
    for info in infos.chain([&mut offer.allocation_info]) {
        info.get_or_insert_default().role = Some(role.to_owned());
    }
    offer
}

fn caller(right: Right, roles: &[&str], user: &str) -> Caller {
    let grant = Grant {
        right: right.into(),
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
    };
    let grants = Grants {
        rights: vec![grant],
        users: vec![user.to_owned()],
        ..Grants::default()
    };
    Caller::new("caller", grants)
}

fn anna() -> Caller {
    caller(Right::Run, &["a"], "daemon")
}

fn bert() -> Caller {
    caller(Right::Run, &["b"], "www-data")
}

#[tokio::test]
async fn versions_are_read_and_compared_as_far_as_the_caller_may() {
    let bench = Bench::start().await;
    let both = caller(Right::Run, &["a", "b"], "daemon");
    for fields in [
        "role: b, command: MARKER",
        "role: a, command: MARKER",
        "command: new, mem: 32",
    ] {
        assert!(bench.put(&both, "shop", &format!("instances: 0, {fields}")).await.0 < 300);
    }
    let get = async |caller: &Caller, path: &str| bench.ask(caller, &format!("GET /v1/services/shop/{path}"), "").await;
    let fields = |diff: &Value| -> Vec<Value> {
        let differences = diff["differences"].as_array().unwrap().iter();
        differences.map(|difference| difference["field"].clone()).collect()
    };
    let (_, old) = get(&anna(), "spec?version=2").await;
    assert_eq!(
        (&old["spec"]["command"], &old["redacted"]),
        (&json!("MARKER"), &json!(false))
    );
    assert_eq!(get(&anna(), "spec").await.1["version"], 3);
    let (_, last) = get(&anna(), "diff").await;
    assert_eq!((&last["from"], &last["to"]), (&json!(2), &json!(3)));
    assert_eq!(fields(&last), ["command", "mem"]);
    assert_eq!(fields(&get(&both, "diff?to=2").await.1), ["role"]);

    let lister = caller(Right::List, &["all"], "nobody");
    for path in ["spec?version=2", "diff"] {
        let (_, shown) = get(&lister, path).await;
        assert!(
            shown["redacted"] == true && !shown.to_string().contains("MARKER"),
            "{shown}"
        );
        assert_eq!(get(&bert(), path).await.0, 404);
    }
    for path in ["spec?version=1", "diff?from=1", "diff?to=2", "diff?to=9"] {
        let (status, error) = get(&anna(), path).await;
        assert!(
            status == 404 && error.to_string().contains("existing versions: 2, 3"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn other_teams_services_are_hidden_and_list_is_redacted() {
    let mut bench = Bench::start().await;
    let fields = "command: MARKER, env: {A: MARKER}, ports: [{name: http}]";
    assert_eq!(bench.put(&anna(), "shop", fields).await.0, 201);
    let task = bench.launch_on("a").await.remove(0);
    bench.master.update(TaskStatus {
        data: Some(b"MARKER of a check".to_vec()),
        ..testing::status(&task.task_id, "a1", TaskState::TaskRunning)
    });
    bench.until(|catalogue| catalogue.services["shop"].ready == 1).await;
    let mut directory = bench.services.remote().directory();
    let is_known = |existing: &discovery::LatestDirectory| {
        existing
            .as_ref()
            .is_some_and(|existing| !existing.all.services.is_empty())
    };
    directory.wait_for(is_known).await.unwrap();
    let lister = caller(Right::List, &["all"], "nobody");
    let lists = [
        "/v1/services",
        "/v1/catalogue",
        "/v1/endpoints",
        "/v1/discovery",
        "/metrics",
        "/v1/services/none",
    ];
    for path in lists
        .into_iter()
        .chain(["/v1/services/shop", "/v1/services/shop/versions"])
    {
        let line = format!("GET {path}");
        let shown = bench.ask(&lister, &line, "").await.1.to_string();
        assert!(shown.contains("shop") && !shown.contains("MARKER"), "{path}: {shown}");
        let (status, shown) = bench.ask(&bert(), &line, "").await;
        assert!(
            !shown.to_string().replace("`shop`", "").contains("shop"),
            "{path}: {shown}"
        );
        assert_eq!(status == 404, path.starts_with("/v1/services/"), "{path}");
    }
    let (_, own) = bench.ask(&anna(), "GET /v1/services/shop", "").await;
    assert_eq!(own["spec"]["env"]["A"], "MARKER");
    assert_eq!(own["instances"][0]["check_output"], "MARKER of a check");
    for (line, body, of_other_team) in [
        ("PUT /v1/services/shop?version=9", "{id: shop, command: x}", 409),
        ("POST /v1/services/shop/plan", "{id: shop, command: x}", 409),
        ("PUT /v1/services/shop", "{id: shop, command: x, role: a}", 403),
        ("POST /v1/services/shop/scale?version=9", r#"{"instances": 0}"#, 404),
        ("POST /v1/services/shop/restart", "", 404),
        ("POST /v1/services/shop/rollback", "", 404),
        ("DELETE /v1/services/shop", "", 404),
    ] {
        let (status, answer) = bench.ask(&bert(), line, body).await;
        assert_eq!(
            (status, answer.get("version")),
            (of_other_team, None),
            "{line}: {answer}"
        );
        assert_eq!(bench.ask(&lister, line, body).await.0, 403, "{line}");
    }
    assert_eq!(bench.status("shop").version, 1);
    assert_eq!(bench.ask(&anna(), "DELETE /v1/services/shop", "").await.0, 202);
    assert_eq!(
        bench.put(&bert(), "shop", "command: x").await.0,
        409,
        "its instance still runs"
    );
}

#[tokio::test]
async fn the_unix_user_is_checked_after_the_defaults_in_every_change() {
    let bench = Bench::start().await;
    let sidecar = "sidecars: [{name: s, command: x}]";
    for (fields, expected) in [
        ("command: x".to_owned(), Some((Some("daemon"), None))),
        ("image: app, user: root".to_owned(), Some((Some("root"), None))),
        ("image: app".to_owned(), Some((None, None))),
        (format!("image: app, {sidecar}"), Some((None, Some("daemon")))),
        (format!("image: app, user: root, {sidecar}"), None),
        ("command: x, user: www-data".to_owned(), None),
        ("command: x, user: daemon, host_user: '0'".to_owned(), None),
    ] {
        let (status, answer) = bench.put(&anna(), "web", &fields).await;
        let spec = bench.status("web").spec;
        let users = (status != 403).then_some((spec.user.as_deref(), spec.host_user.as_deref()));
        assert_eq!(users, expected, "{fields}: {answer}");
    }
    let admin = Caller::unrestricted();
    bench.put(&anna(), "web", "image: app, user: root").await;
    let (status, refusal) = bench.put(&admin, "web", "command: y, user: root").await;
    assert_eq!((status, &refusal["field"]), (400, &json!("user")));
    assert_eq!(bench.put(&admin, "web", "command: y, host_user: root").await.0, 200);
    bench.put(&anna(), "web", "image: app").await;
    assert_eq!(bench.put(&admin, "web", "command: y").await.0, 200);
    let as_root = bench.status("web");
    assert_eq!((as_root.role.as_str(), as_root.spec.user), ("a", None));
    for (what, body) in [("scale", r#"{"instances": 2}"#), ("restart", "")] {
        let (status, answer) = bench.ask(&anna(), &format!("POST /v1/services/web/{what}"), body).await;
        assert!(status == 403 && answer.to_string().contains("--user root"), "{answer}");
    }
    assert_eq!(bench.put(&anna(), "web", "command: x").await.0, 200);
    let back = json!({"version": as_root.version}).to_string();
    assert_eq!(bench.ask(&anna(), "POST /v1/services/web/rollback", &back).await.0, 403);
}

#[tokio::test]
async fn a_move_needs_both_roles_and_leaves_no_volumes_behind() {
    let mut bench = Bench::start().await;
    let (admin, both) = (Caller::unrestricted(), caller(Right::Run, &["a", "b"], "www-data"));
    assert_eq!(
        bench.put(&both, "web", "command: x").await.0,
        403,
        "the default is the scheduler's role"
    );
    bench.put(&admin, "web", "command: x").await;
    assert_eq!(bench.status("web").spec.role, None);
    bench.put(&admin, "web", "command: x, role: base").await;
    assert_eq!(
        bench.status("web").instance_version,
        1,
        "naming its role restarts nothing"
    );
    let (_, of_a) = bench.put(&admin, "web", "command: MARKER, role: a").await;
    assert_eq!(bench.put(&anna(), "web", "command: x, role: b").await.0, 403);
    assert_eq!(bench.put(&both, "web", "command: x, role: b").await.0, 200);
    let (_, versions) = bench.ask(&bert(), "GET /v1/services/web/versions", "").await;
    assert_eq!(
        (&versions["spec"]["role"], &versions["history"]),
        (&json!("b"), &json!([]))
    );
    let version = json!({"version": of_a["version"]}).to_string();
    let back = bench.ask(&bert(), "POST /v1/services/web/rollback", &version).await;
    assert_eq!(back.0, 403);
    let (status, answer) = bench
        .put(&both, "near", "command: x, role: a, affinity: [{service: web}]")
        .await;
    assert_eq!((status, &answer["field"]), (400, &json!("affinity[0].service")));

    let db = "command: x, volumes: [{path: data, persistent: {size: 8}}]";
    bench.put(&anna(), "db", db).await;
    bench.list_agent("db").await;
    let task = bench.launch_on("a").await.remove(0);
    let mut reservations = task.resources.iter().flat_map(|resource| &resource.reservations);
    assert_eq!(reservations.next().unwrap().role(), "a");
    bench.ask(&anna(), "DELETE /v1/services/db", "").await;
    bench
        .master
        .update(testing::status(&task.task_id, "a1", TaskState::TaskKilled));
    bench.until(|catalogue| !catalogue.services.contains_key("db")).await;
    assert_eq!(bench.put(&bert(), "db", db).await.0, 409, "the volumes keep the name");
    let (status, answer) = bench.put(&both, "db", &format!("{db}, role: b")).await;
    assert!(
        status == 400 && answer.to_string().contains("are reserved for"),
        "{answer}"
    );
    assert_eq!(bench.put(&both, "db", db).await.0, 201);
    assert_eq!(bench.status("db").role, "a");
}

#[tokio::test]
async fn the_framework_follows_the_roles_in_use_and_each_gets_its_own_offers() {
    let mut bench = Bench::start().await;
    bench.put(&anna(), "one", "command: x").await;
    bench.put(&bert(), "two", "command: x").await;
    bench.subscribes_to(&["a", "b", "base"]).await;
    let tasks = bench.launch_on("b").await;
    assert_eq!(tasks.iter().map(|task| task.name.as_str()).collect::<Vec<_>>(), ["two"]);
    while bench.master.call(call::Type::Suppress).await.suppress.unwrap().roles != ["b"] {}
    bench.master.break_stream();
    assert!(bench.master.subscribe().await.framework_info.roles.is_empty());
    bench.subscribes_to(&["a", "b", "base"]).await;
    bench.ask(&anna(), "DELETE /v1/services/one", "").await;
    bench.subscribes_to(&["b", "base"]).await;
}

#[tokio::test]
async fn a_later_claim_of_a_host_is_numbered_after_every_earlier_one() {
    let bench = Bench::start().await;
    let claim = "command: x, ports: [{name: http}], labels: {proxy.http.host: shop.test}";
    bench.put(&anna(), "old", "command: x").await;
    bench.put(&anna(), "shop", claim).await;
    let ignored = bench.put(&anna(), "old", claim).await.1["ignored_labels"].to_string();
    assert!(ignored.contains("`shop` claimed it first"), "{ignored}");
    assert!(bench.status("old").claimed["host shop.test"] > bench.status("shop").created);
    assert!(bench.status("shop").claimed.is_empty());
}

#[tokio::test]
async fn a_change_waits_for_the_subscription_that_its_authorization_needs() {
    let bench = Bench::start().await;
    bench.master.follow(None);
    bench.until(|catalogue| !catalogue.connected).await;
    let caller = anna();
    let mut put = std::pin::pin!(bench.put(&caller, "web", "command: x"));
    assert!(futures_util::FutureExt::now_or_never(put.as_mut()).is_none());
    // Messages are handled in order, so the first attempt has failed by this answer.
    assert!(bench.services.remote().versions("web").await.unwrap().is_none());
    bench.master.lead();
    assert_eq!(put.await.0, 201);
}

#[tokio::test]
async fn one_team_cannot_fill_the_scheduler() {
    let bench = Bench::start().await;
    for parse_number in 0..=100 {
        let fields = format!("command: x, instances: 0, role: a/{parse_number}");
        let (status, _) = bench.put(&anna(), &format!("s{parse_number}"), &fields).await;
        assert_eq!(status, if parse_number < 100 { 201 } else { 400 });
    }
    assert_eq!(
        bench
            .put(
                &bert(),
                "peers",
                "command: '{{peers.p}} {{peers.p}}', ports: [{name: p}]"
            )
            .await
            .0,
        201
    );
    let (status, answer) = bench
        .ask(&bert(), "POST /v1/services/peers/scale", r#"{"instances": 50001}"#)
        .await;
    assert_eq!((status, &answer["field"]), (400, &json!("command")));
}

#[tokio::test]
async fn generated_values_are_kept_and_shown_only_with_run() {
    let mut bench = Bench::start().await;
    let fields = "command: x, generated: {key: password}, env: {KEY: '{{generated.key}}'},
                  health: {command: 'check {{generated.key}}'}";
    assert_eq!(bench.put(&anna(), "shop", fields).await.0, 201);
    let route = "GET /v1/services/shop/generated";
    let values = bench.ask(&anna(), route, "").await.1;
    let key = values["key"].as_str().unwrap();
    assert_eq!(bench.ask(&bert(), route, "").await.0, 404);
    assert_eq!(
        bench.ask(&caller(Right::Read, &["all"], "nobody"), route, "").await.0,
        403
    );

    let mut task = bench.launch_on("a").await.remove(0);
    assert!(!format!("{task:?}").contains(key), "only secrets may have the value");
    let mut secrets = Vec::new();
    proffer_proto::secrets::in_task(&mut task, &mut |secret| secrets.push(secret.value.take().unwrap().data));
    assert_eq!(secrets, [key.as_bytes(), format!("check {key}").as_bytes()]);
    for path in ["/v1/catalogue", "/v1/services/shop/versions"] {
        let shown = bench.ask(&anna(), &format!("GET {path}"), "").await.1.to_string();
        assert!(shown.contains("shop") && !shown.contains(key), "{path}: {shown}");
    }

    assert_eq!(bench.put(&anna(), "shop", "command: y").await.0, 200);
    assert_eq!(
        bench.put(&anna(), "shop", "command: y, generated: {key: hex}").await.0,
        400
    );
    assert_eq!(bench.ask(&anna(), "POST /v1/services/shop/rollback", "").await.0, 200);
    assert_eq!(bench.ask(&anna(), route, "").await.1, values);

    // Without volumes, a service that is created again gets new values.
    assert_eq!(bench.ask(&anna(), "DELETE /v1/services/shop", "").await.0, 202);
    assert_eq!(bench.put(&anna(), "shop", fields).await.0, 201);
    assert_ne!(bench.ask(&anna(), route, "").await.1, values);
}

#[tokio::test]
async fn a_changed_secret_restarts_only_the_services_that_watch_it() {
    let bench = Bench::start().await;
    let secrets = proffer_sdk::state::State::of(bench.master.masters(), proffer_proto::secrets::NAMESPACE);
    secrets.put("a/key", "first").await.unwrap();
    let uses = "command: x, instances: 0, env: {KEY: '{{secret.a/key}}'}";
    let watches = format!("{uses}, on_secret_change: restart");
    assert_eq!(bench.put(&anna(), "ignores", uses).await.0, 201);
    assert_eq!(bench.put(&bert(), "other-team", &watches).await.0, 201);
    assert_eq!(bench.put(&anna(), "watches", &watches).await.0, 201);
    let unchanged = watches.replace("a/key", "a/other");
    secrets.put("a/other", "first").await.unwrap();
    assert_eq!(bench.put(&anna(), "unchanged", &unchanged).await.0, 201);
    secrets.put("a/key", "second").await.unwrap();
    bench
        .until(|catalogue| catalogue.services["watches"].version == 2)
        .await;
    let mut versions = Vec::new();
    for id in ["ignores", "other-team", "unchanged", "watches"] {
        let current = bench.services.remote().versions(id).await.unwrap().unwrap().current;
        versions.push((current.instance_version, current.author));
    }
    let created = || (1, Some("caller".to_owned()));
    assert_eq!(
        versions,
        [created(), created(), created(), (2, Some("secret a/key".to_owned()))]
    );
}

#[tokio::test]
async fn scrape_targets_are_listed_only_for_the_roles_of_the_caller() {
    let mut bench = Bench::start().await;
    let fields = "command: x, ports: [{name: metrics}]";
    assert_eq!(bench.put(&anna(), "shop", fields).await.0, 201);
    bench.master.offers(vec![Offer {
        hostname: "10.0.0.1".to_owned(),
        ..offer("a")
    }]);
    let launch = bench.master.accept().await.operations.remove(0).launch.unwrap();
    let running = testing::status(&launch.task_infos[0].task_id, "a1", TaskState::TaskRunning);
    bench.master.update(running);
    let targets = async |caller| bench.ask(&caller, "GET /v1/discovery/prometheus", "").await;
    let is_listed = async {
        while targets(caller(Right::List, &["a"], "nobody")).await.1[0]["labels"]["service"] != "shop" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), is_listed).await.unwrap();
    assert_eq!(targets(bert()).await, (200, json!([])));
}
