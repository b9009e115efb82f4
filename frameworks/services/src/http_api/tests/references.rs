//! Tests of `{{service.NAME.PORT}}` within and between teams.

use super::*;

const CLIENT: &str = "command: 'connect {{service.db.sql}}'";

impl Bench {
    async fn waits(&self, id: &str, reason: &str) {
        self.until(|catalogue| {
            let actual = catalogue.services[id].instances[0].pending_reason.as_deref();
            actual.is_some_and(|actual| actual.contains(reason))
        })
        .await;
    }

    /// Launches `db` in the role `a`, which is not ready yet.
    async fn launch_db(&mut self) -> TaskInfo {
        assert_eq!(self.put(&anna(), "db", "command: x, ports: [{name: sql}]").await.0, 201);
        let mut tasks = self.launch_on("a").await;
        assert_eq!(tasks.len(), 1);
        tasks.remove(0)
    }

    async fn report_running(&self, db: &TaskInfo) {
        self.master
            .update(testing::status(&db.task_id, "a1", TaskState::TaskRunning));
        self.until(|catalogue| catalogue.services["db"].ready == 1).await;
    }
}

fn command(task: &TaskInfo) -> &str {
    task.command.as_ref().unwrap().value()
}

#[tokio::test]
async fn an_instance_waits_for_the_address_of_another_service() {
    let mut bench = Bench::start().await;
    bench.put(&anna(), "app", CLIENT).await;
    bench.put(&anna(), "typo", "command: '{{service.db.slq}}'").await;
    bench
        .waits("app", "does not exist, or is not visible to the waiting service")
        .await;
    let db = bench.launch_db().await;
    bench
        .waits("app", "`db`, port `sql`: that service has no ready instance")
        .await;
    bench.waits("typo", "has no such port").await;
    bench.master.calls_so_far(call::Type::Revive);
    bench.report_running(&db).await;
    bench.master.call(call::Type::Revive).await;
    let tasks = bench.launch_on("a").await;
    assert_eq!(tasks.iter().map(command).collect::<Vec<_>>(), ["connect a1:31000"]);
}

#[tokio::test]
async fn another_teams_address_needs_the_list_permission() {
    let mut bench = Bench::start().await;
    let db = bench.launch_db().await;
    bench.report_running(&db).await;
    assert_eq!(bench.put(&bert(), "app", CLIENT).await.0, 201);
    bench
        .waits("app", "does not exist, or is not visible to the waiting service")
        .await;
    // Nothing that the administrator does to the service lends it the permission.
    let admin = Caller::unrestricted();
    assert_eq!(bench.put(&admin, "app", &format!("{CLIENT}, mem: 32")).await.0, 200);
    for (action, body) in [
        ("restart", ""),
        ("scale", r#"{"instances": 2}"#),
        ("rollback", r#"{"version": 1}"#),
    ] {
        let line = format!("POST /v1/services/app/{action}");
        assert_eq!(bench.ask(&admin, &line, body).await.0, 200, "{action}");
        bench.waits("app", "run `proffer service link app db`").await;
    }
    assert_eq!(bench.ask(&bert(), "PUT /v1/services/app/links/db", "").await.0, 404);
    assert_eq!(
        bench.ask(&admin, "PUT /v1/services/app/links/db", "").await.1["role"],
        "a"
    );
    assert_eq!(command(&bench.launch_on("b").await[0]), "connect a1:31000");
}

#[tokio::test]
async fn a_reference_stays_with_the_role_of_its_first_target() {
    let (bench, admin) = (Bench::start().await, Caller::unrestricted());
    let role_of = async |id: &str| {
        let versions = bench.services.remote().versions(id).await.unwrap().unwrap();
        versions.visible_services["db"].clone()
    };
    let db = "command: x, instances: 0, ports: [{name: sql}]";
    bench.put(&admin, "early", &format!("{CLIENT}, role: c")).await;
    bench.put(&bert(), "nosy", CLIENT).await;
    bench.put(&admin, "db", &format!("{db}, role: a")).await;
    bench.put(&admin, "late", &format!("{CLIENT}, role: c")).await;
    bench.ask(&anna(), "DELETE /v1/services/db", "").await;
    bench.until(|catalogue| !catalogue.services.contains_key("db")).await;
    assert_eq!(bench.put(&admin, "db", &format!("{db}, role: d")).await.0, 201);
    bench.put(&admin, "late", CLIENT).await;
    assert_eq!([role_of("early").await, role_of("late").await], ["a", "a"]);
    bench.waits("nosy", "is not visible").await;
}

#[tokio::test]
async fn a_stored_link_to_all_roles_is_narrowed_once() {
    let mut master = FakeMaster::start().await;
    let state = proffer_sdk::state::State::of(master.masters(), "services/old");
    for (id, role, command) in [
        ("app", "a", "{{service.db.sql}} {{service.gone.sql}}"),
        ("db", "c", "x"),
    ] {
        let spec = json!({"id": id, "role": role, "command": command, "instances": 0});
        let stored = json!({"version": 1, "spec": spec, "visible_services": {"db": "all", "gone": "all"}});
        state.put(format!("service/{id}"), stored.to_string()).await.unwrap();
    }
    let _services = crate::run(Config::replicated(master.masters(), "old")).await.unwrap();
    master.subscribe().await;
    let narrowed = async {
        loop {
            let stored = state.get("service/app").await.unwrap().unwrap().value;
            if serde_json::from_slice::<Value>(&stored).unwrap()["visible_services"] == json!({"db": "c"}) {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), narrowed).await.unwrap();
}

#[tokio::test]
async fn an_administrator_does_not_change_the_user_of_a_teams_service_unawares() {
    let (bench, admin) = (Bench::start().await, Caller::unrestricted());
    bench
        .put(&caller(Right::Run, &["a"], "postgres"), "web", "command: old")
        .await;
    bench.put(&anna(), "web", "command: new").await;
    assert_eq!(bench.put(&admin, "web", "command: newer").await.0, 200);
    assert_eq!(bench.status("web").spec.user.as_deref(), Some("daemon"));
    let rollback = async |body| bench.ask(&admin, "POST /v1/services/web/rollback", body).await;
    let (status, refusal) = rollback(r#"{"version": 1}"#).await;
    assert!(
        status == 400 && refusal.to_string().contains("another Unix user"),
        "{refusal}"
    );
    assert_eq!(rollback(r#"{"version": 2}"#).await.0, 200);
}
