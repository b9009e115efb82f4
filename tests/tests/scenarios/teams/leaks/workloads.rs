//! The tasks, services and jobs of team b. Each contains the marker, with a suffix that names its location.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::ensure;
use proffer_proto::v1::{self, TaskState};
use proffer_sdk::{Framework, Task};
use proffer_tests::{Teams, TestFramework, place, until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::marker::MARKER;

pub(super) const SERVICES: [&str; 2] = ["db", "unfetched"];
pub(super) const JOBS: [&str; 3] = ["counts", "posts", "unfetched"];

/// A server that answers every request with 404.
pub(super) async fn start_server() -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut buffer = vec![0; 1 << 16];
                let _ = stream.read(&mut buffer).await;
                let _ = stream
                    .write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
                    .await;
                while let Ok(1..) = stream.read(&mut buffer).await {}
            });
        }
    });
    Ok(address)
}

fn command(line: &str, place: &str) -> Value {
    let variables = json!([{"name": "KEY", "value": format!("{MARKER}-{place}-env")}]);
    json!({"value": line, "environment": {"variables": variables}})
}

/// Launches tasks, and waits until each has been checked or has failed.
pub(super) async fn launch_tasks(teams: &Teams, server: SocketAddr) -> anyhow::Result<TestFramework> {
    let info = Framework::new("of-b").role("b").user("www-data").build();
    let mut framework = TestFramework::subscribe(teams.b.masters(), info).await?;
    let runs = |id: &str| {
        let task = Task::command(id, "echo $KEY | tee note; exec sleep 1000").with_id(id);
        task.env("KEY", format!("{MARKER}-task-env"))
    };
    let checked = |id: &str, mut check: Value| -> anyhow::Result<Task> {
        check["delay_seconds"] = json!(0);
        check["grace_period_seconds"] = json!(0);
        check["interval_seconds"] = json!(1000);
        check["timeout_seconds"] = json!(60);
        Ok(runs(id).health_check(serde_json::from_value(check)?))
    };
    let by_command = |line: &str| json!({"type": "COMMAND", "command": command(line, "check")});
    let path = format!("/health?key={MARKER}-check-path");
    let by_http = json!({"type": "HTTP", "http": {"port": server.port(), "path": path}});
    let executor = json!({
        "executor_id": {"value": "custom"},
        "framework_id": framework.id(),
        "type": "CUSTOM",
        "command": command("exec sleep 1000", "executor"),
    });
    let mut executor: v1::ExecutorInfo = serde_json::from_value(executor)?;
    executor.data = Some(format!("{MARKER}-executor-data").into_bytes());
    let has_result: fn(&v1::TaskStatus) -> bool = |status| status.healthy.is_some();
    let has_failed: fn(&v1::TaskStatus) -> bool =
        |status| matches!(status.state(), TaskState::TaskFailed | TaskState::TaskError);
    let tasks = [
        (
            Task::on_executor("custom", executor, format!("{MARKER}-task-data")),
            None,
        ),
        (checked("unhealthy", by_command("echo $KEY; exit 1"))?, Some(has_result)),
        (checked("healthy", by_command("echo $KEY"))?, Some(has_result)),
        (checked("asked", by_http)?, Some(has_result)),
        (
            runs("query").artifact(format!("http://{server}/a?sig={MARKER}-query")),
            Some(has_failed),
        ),
        (
            runs("login").artifact(format!("http://me:{MARKER}-login@{server}/a")),
            Some(has_failed),
        ),
    ];
    for (task, is_done) in tasks {
        let task = task.cpus(0.1).mem(32.0);
        let offer = framework.next_offer_of(0.1, 32.0).await?;
        let info = task.clone().at(&place(&offer, &task)?);
        let id = info.task_id.clone();
        framework.launch_infos(&offer, vec![info]).await?;
        let Some(is_done) = is_done else { continue };
        let done = |framework: &mut TestFramework| {
            let mut own = framework.updates().iter().filter(|status| status.task_id == id);
            own.any(is_done).then_some(())
        };
        framework.until(&format!("the result of {id}"), done).await?;
    }
    Ok(framework)
}

/// Deploys services and jobs, and waits until each runs or has failed. Their files are written to a private directory.
pub(super) async fn deploy(teams: &Teams, server: SocketAddr, private: &Path) -> anyhow::Result<()> {
    let submit = async |kind: &str, spec: Value| {
        let path = private.join("spec.yaml");
        std::fs::write(&path, spec.to_string())?;
        let path = path.display().to_string();
        let detach = (kind == "stream").then_some("--detach");
        let args: Vec<&str> = [kind, "run", &path].into_iter().chain(detach).collect();
        teams.b.run(&args).await
    };
    let env = |place: &str| json!({"KEY": format!("{MARKER}-{place}-env")});
    let artifacts = |place: &str| json!([{"uri": format!("http://{server}/a?sig={MARKER}-{place}-query")}]);
    let service = |id: &str, mut spec: Value| {
        spec["id"] = json!(id);
        spec["user"] = json!("www-data");
        spec["command"] = json!("cat conf; exec sleep 1000");
        spec["env"] = env("service");
        spec["files"] = json!([{"path": "conf", "content": format!("{MARKER}-service-file")}]);
        spec["backoff"] = json!({"initial_ms": 600_000, "max_ms": 600_000});
        ("service", spec)
    };
    let job = |name: &str, sink: &str, mut spec: Value| {
        spec["name"] = json!(name);
        spec["user"] = json!("www-data");
        spec["env"] = env("job");
        spec["cpus"] = json!(0.1);
        spec["restart"] = json!({"failures_max": 1});
        spec["sql"] = json!(format!(
            "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', rows = 10);
             CREATE SINK kept WITH ({sink}, format = 'json');
             INSERT INTO kept SELECT n FROM numbers WHERE CAST(n AS VARCHAR) <> '{MARKER}-sql';"
        ));
        ("stream", spec)
    };
    let to_files = format!("connector = 'files', path = '{}/rows'", teams.data.display());
    let to_server = format!(
        "connector = 'http', url = 'http://{server}/a?key={MARKER}-sink', 'headers.Authorization' = '{MARKER}-header'"
    );
    let readiness = json!({"command": "echo $KEY; exit 1", "interval_seconds": 1000});
    for (kind, spec) in [
        service("db", json!({"readiness": readiness})),
        service("unfetched", json!({"artifacts": artifacts("service")})),
        job("counts", &to_files, json!({})),
        job("posts", &to_server, json!({})),
        job("unfetched", &to_files, json!({"artifacts": artifacts("job")})),
    ] {
        let output = submit(kind, spec).await?;
        ensure!(output.code == 0, "{output:?}");
    }
    // A rejection may quote the specification, but only to its author.
    for (kind, spec) in [
        service("refused", json!({"instances": MARKER})),
        job("refused", &format!("connector = '{MARKER}'"), json!({})),
    ] {
        ensure!(submit(kind, spec).await?.code != 0);
    }
    until("the instances and workers to run or fail", async || {
        let all = teams.b.operator().get_tasks().await?;
        let all: Vec<v1::Task> = all.tasks.into_iter().chain(all.completed_tasks).collect();
        let count = |name: &str, holds: fn(&v1::TaskStatus) -> bool| {
            let named = all.iter().filter(|task| task.task_id.value.contains(name));
            named.filter(|task| task.statuses.iter().any(holds)).count()
        };
        let runs = |status: &v1::TaskStatus| status.state() == TaskState::TaskRunning;
        Ok(count("db.", |status| status.data.is_some()) > 0
            && count("counts", runs) > 0
            && count("posts", runs) > 0
            && count("unfetched", |status| status.state() == TaskState::TaskFailed) > 1)
    })
    .await
}
