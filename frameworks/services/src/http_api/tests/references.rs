//! Tests of `{{service.NAME.PORT}}` within and between teams.

use super::*;

const CLIENT: &str = "command: 'connect {{service.db.sql}}'";

impl Bench {
    async fn waits(&self, id: &str, reason: &str) {
        self.until(|catalogue| {
            let actual = catalogue.services[id].instances[0].pending_reason.as_deref();
            actual.is_some_and(|actual| actual.ends_with(reason))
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
    let both = caller(Right::Run, &["a", "b"], "www-data");
    assert_eq!(bench.ask(&both, "POST /v1/services/app/restart", "").await.0, 200);
    assert_eq!(command(&bench.launch_on("b").await[0]), "connect a1:31000");
}
