//! Jobs with a step that emits only at the end of an unbounded input, and jobs that are short of memory.

use proffer_http::client::Request;
use serde_json::{Value, json};

use super::*;

const SETTING: &str = "SET emit_on_drain = TRUE;";

fn job(setting: &str, query: &str) -> Value {
    let sql = format!(
        "SET planner_version = 2; {setting}
         CREATE SOURCE s (n BIGINT, k BIGINT) WITH (connector = 'generator');
         CREATE SINK o WITH (connector = 'blackhole') AS {query};"
    );
    json!({ "name": "clicks", "sql": sql })
}

/// From planner version 3 on, this query emits updates.
const BLOCKING: &str = "SELECT n, SUM(n) OVER (PARTITION BY k) AS total FROM s";

#[tokio::test]
async fn a_query_that_never_emits_is_rejected_unless_it_will_be_drained() {
    let cluster = Cluster::start().await;
    let is_rejected = async |method, action| {
        let (status, response) = cluster.send(method, action, &job("", BLOCKING)).await;
        let error = response["error"].as_str().unwrap_or_default();
        assert!(
            status == 400 && error.contains(SETTING),
            "{method} {action}: {response}"
        );
    };
    is_rejected("PUT", "?new=true").await;
    is_rejected("POST", "/update").await;
    assert_eq!(cluster.send("PUT", "", &job("", "SELECT n FROM s")).await.0, 200);
    is_rejected("PUT", "").await;
    is_rejected("POST", "/plan").await;
    cluster.change(Change::Cancel).await.unwrap();
    is_rejected("PUT", "?new=true").await;
    assert_eq!(cluster.send("PUT", "?new=true", &job(SETTING, BLOCKING)).await.0, 200);
    assert_eq!(cluster.send("GET", "", &Value::Null).await.1["warnings"], Value::Null);
}

#[tokio::test]
async fn a_stored_job_that_never_emits_starts_is_reported_and_can_get_more_memory() {
    let mut cluster = Cluster::start().await;
    assert_eq!(cluster.send("PUT", "", &job(SETTING, BLOCKING)).await.0, 200);
    let stored = cluster.state().get("job/clicks").await.unwrap().unwrap().value;
    let stored = std::str::from_utf8(&stored).unwrap().replace(SETTING, "");
    drop(cluster.handle.take());
    cluster.state().put("job/clicks", stored.into_bytes()).await.unwrap();
    cluster.fail_over().await;
    cluster.offer(1).await;
    let tasks = cluster.launched().await;
    cluster.until_running(&tasks, 1).await;
    let (_, shown) = cluster.send("GET", "", &Value::Null).await;
    let warning = shown["warnings"]["job-no-output"].as_str().unwrap_or_default();
    assert!(
        warning.contains("source s is unbounded") && warning.contains(SETTING),
        "{shown}"
    );
    let mut larger = job("", BLOCKING);
    larger["mem"] = 512.into();
    assert_eq!(cluster.send("PUT", "", &larger).await.0, 200);
    assert_eq!(cluster.send("PUT", "", &job(SETTING, BLOCKING)).await.0, 200);
    assert_eq!(cluster.send("GET", "", &Value::Null).await.1["warnings"], Value::Null);
}

#[tokio::test]
async fn the_memory_warning_follows_the_limit_of_the_running_workers() {
    let mut cluster = Cluster::start().await;
    let need = json!({ "bytes": 240 << 20, "vertex": "o.group", "state_bytes": 120 << 20, "is_growing": true });
    let diagnostics = json!({ "memory_need": need, "paused_sources": { "s": "waits" } });
    *cluster.worker.diagnostics.lock().unwrap() = diagnostics.as_object().unwrap().clone();
    let mut job = job("", "SELECT n FROM s");
    job["limits"] = json!({ "mem": 300 });
    assert_eq!(cluster.send("PUT", "", &job).await.0, 200);
    cluster.offer(1).await;
    let tasks = cluster.launched().await;
    cluster.until_running(&tasks, 1).await;
    cluster.wait("a report", |job| job.report.is_some()).await;
    let warning =
        async |cluster: &Cluster| cluster.send("GET", "", &Value::Null).await.1["warnings"]["job-memory"].clone();
    let expected = "worker 0 needs up to 240 MiB of memory, and is killed at 300 MiB: step o.group has 120 MiB of state, \
                    and is growing; to give it more, set `limits.mem` to 640MiB, and run \
                    `proffer stream update FILE --name clicks --keep-flags`";
    assert_eq!(warning(&cluster).await, expected);
    let address = cluster.handle.as_ref().unwrap().control().to_string();
    let metrics = Request::new("GET", address, "/metrics").send().await.unwrap();
    let metrics = String::from_utf8_lossy(&metrics.body);
    for sample in [
        r#"job_memory_ratio{job="clicks"} 0.8"#,
        r#"source_paused{job="clicks",vertex="s"} 1"#,
    ] {
        assert!(metrics.contains(sample), "{metrics}");
    }

    job["limits"]["mem"] = "640MiB".into();
    assert_eq!(cluster.send("PUT", "", &job).await.0, 200);
    cluster.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
    assert_eq!(warning(&cluster).await, expected);
    cluster.write(|entry| entry.ended = Some(Ended::Savepoint)).await;
    let tasks = cluster.launched().await;
    cluster.until_running(&tasks, 2).await;
    cluster.wait("a report", |job| job.report.is_some()).await;
    assert_eq!(warning(&cluster).await, Value::Null);
}

#[tokio::test]
async fn only_a_stored_job_may_have_a_flink_setting_that_is_ignored() {
    const IGNORED: &str = "SET 'table.exec.emit.early-fire.enabled' = 'true';";
    const QUERY: &str = "SELECT n FROM s";
    let mut cluster = Cluster::start().await;
    assert_eq!(cluster.send("PUT", "", &job(IGNORED, QUERY)).await.0, 400);
    assert_eq!(cluster.send("PUT", "", &job(SETTING, QUERY)).await.0, 200);
    assert_eq!(cluster.send("PUT", "", &job(IGNORED, QUERY)).await.0, 400);

    let stored = cluster.state().get("job/clicks").await.unwrap().unwrap().value;
    let stored = std::str::from_utf8(&stored).unwrap().replace(SETTING, IGNORED);
    drop(cluster.handle.take());
    cluster.state().put("job/clicks", stored.into_bytes()).await.unwrap();
    cluster.fail_over().await;
    cluster.offer(1).await;
    let tasks = cluster.launched().await;
    cluster.until_running(&tasks, 1).await;
    let (_, shown) = cluster.send("GET", "", &Value::Null).await;
    let warning = shown["warnings"]["job-ignored-options"].as_str().unwrap_or_default();
    assert!(
        warning.contains("early-fire") && warning.ends_with("remove it"),
        "{shown}"
    );

    let mut larger = job(IGNORED, QUERY);
    larger["mem"] = 512.into();
    assert_eq!(cluster.send("PUT", "", &larger).await.0, 200);
    assert_eq!(cluster.send("PUT", "", &job("", QUERY)).await.0, 200);
    assert_eq!(cluster.send("GET", "", &Value::Null).await.1["warnings"], Value::Null);
}
