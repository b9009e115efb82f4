//! Tests of the Mesos-compatible endpoints that existing tools read.

use serde_json::{Value, json};

use crate::cluster::{Cluster, SECRET};
use crate::common::master;
use crate::plain::get;

/// The fields that tools read from each endpoint. In a path, `/` selects an object's field and `0` a list's first
/// element.
const FIELDS: [(&str, &[&str]); 9] = [
    ("/version", &["version", "cluster"]),
    (
        "/state",
        &[
            "version",
            "start_time",
            "elected_time",
            "id",
            "pid",
            "hostname",
            "activated_slaves",
            "deactivated_slaves",
            "unreachable_slaves",
            "leader",
            "leader_info/hostname",
            "leader_info/port",
            "cluster",
            "flags",
            "slaves/0/id",
            "slaves/0/hostname",
            "slaves/0/port",
            "slaves/0/pid",
            "slaves/0/attributes",
            "slaves/0/resources/cpus",
            "slaves/0/used_resources/mem",
            "slaves/0/offered_resources/disk",
            "slaves/0/reserved_resources",
            "slaves/0/unreserved_resources/gpus",
            "slaves/0/active",
            "slaves/0/version",
            "slaves/0/capabilities",
            "slaves/0/registered_time",
            "recovered_slaves",
            "frameworks/0/id",
            "frameworks/0/name",
            "frameworks/0/user",
            "frameworks/0/roles",
            "frameworks/0/failover_timeout",
            "frameworks/0/checkpoint",
            "frameworks/0/hostname",
            "frameworks/0/webui_url",
            "frameworks/0/active",
            "frameworks/0/connected",
            "frameworks/0/recovered",
            "frameworks/0/capabilities/0",
            "frameworks/0/registered_time",
            "frameworks/0/unregistered_time",
            "frameworks/0/resources/cpus",
            "frameworks/0/used_resources/cpus",
            "frameworks/0/offered_resources/cpus",
            "frameworks/0/tasks/0/id",
            "frameworks/0/tasks/0/name",
            "frameworks/0/tasks/0/framework_id",
            "frameworks/0/tasks/0/executor_id",
            "frameworks/0/tasks/0/slave_id",
            "frameworks/0/tasks/0/state",
            "frameworks/0/tasks/0/role",
            "frameworks/0/tasks/0/resources/cpus",
            "frameworks/0/tasks/0/statuses/0/state",
            "frameworks/0/tasks/0/statuses/0/timestamp",
            "frameworks/0/unreachable_tasks",
            "frameworks/0/completed_tasks",
            "frameworks/0/offers",
            "frameworks/0/executors",
            "completed_frameworks",
            "orphan_tasks",
            "unregistered_frameworks",
        ],
    ),
    (
        "/state-summary",
        &[
            "hostname",
            "cluster",
            "slaves/0/id",
            "slaves/0/TASK_RUNNING",
            "slaves/0/TASK_FAILED",
            "slaves/0/framework_ids/0",
            "frameworks/0/id",
            "frameworks/0/TASK_RUNNING",
            "frameworks/0/slave_ids/0",
        ],
    ),
    (
        "/slaves",
        &[
            "slaves/0/id",
            "slaves/0/unreserved_resources_full/0/role",
            "slaves/0/used_resources_full/0/scalar",
            "slaves/0/reserved_resources_full",
            "slaves/0/offered_resources_full",
            "recovered_slaves",
        ],
    ),
    (
        "/frameworks",
        &["frameworks/0/id", "frameworks/0/tasks/0/id", "completed_frameworks"],
    ),
    ("/tasks", &["tasks/0/id", "tasks/0/slave_id", "tasks/0/state"]),
    (
        "/roles",
        &[
            "roles/0/name",
            "roles/0/weight",
            "roles/0/resources/cpus",
            "roles/0/frameworks/0",
        ],
    ),
    (
        "/metrics/snapshot",
        &["master~1elected", "master~1tasks_running", "master~1cpus_total"],
    ),
    (
        "/health",
        &[
            "healthy",
            "forming",
            "leading",
            "leader",
            "role",
            "term",
            "member",
            "cluster_id",
            "address",
            "log",
        ],
    ),
];

#[tokio::test]
async fn pages_have_the_fields_that_tools_read() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    for (path, fields) in FIELDS {
        for prefix in ["", "/master"] {
            let answer = get(cluster.address(), &format!("{prefix}{path}")).await?;
            let page = answer.json()?;
            assert_eq!(answer.status, 200, "{path}: {page}");
            for field in fields {
                assert!(
                    page.pointer(&format!("/{field}")).is_some(),
                    "{path} lacks {field}: {page}"
                );
            }
            assert!(!answer.text().contains(SECRET), "{path} shows a secret");
        }
    }
    cluster.stop().await
}

#[tokio::test]
async fn pages_tell_of_the_cluster() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let address = cluster.address();
    let state = get(address, "/state").await?.json()?;
    let agent = &state["slaves"][0];
    assert_eq!(
        (&agent["id"], &agent["resources"]["cpus"]),
        (&cluster.agent_id.as_str().into(), &4.0.into())
    );
    assert_eq!(agent["used_resources"]["cpus"], 1.0, "{agent}");
    assert_eq!(agent["pid"], "slave(1)@127.0.0.1:5051");
    assert_eq!(state["frameworks"][0]["tasks"][0]["state"], "TASK_RUNNING");
    assert_eq!(state["activated_slaves"], 1);
    let summary = get(address, "/state-summary").await?.json()?;
    assert_eq!(summary["slaves"][0]["TASK_RUNNING"], 1);
    let nobody = get(address, "/frameworks?framework_id=nobody").await?.json()?;
    assert_eq!(nobody["frameworks"], json!([]));
    for (query, count) in [
        ("", 1),
        ("?limit=0", 0),
        ("/?order=asc&limit=-1", 1),
        ("?offset=1", 0),
        ("?task_id=t1&order=asc", 1),
        ("?task_id=t2", 0),
    ] {
        let tasks = get(address, &format!("/tasks{query}")).await?.json()?;
        assert_eq!(tasks["tasks"].as_array().map(Vec::len), Some(count), "{query}");
    }
    assert_eq!(get(address, "/tasks?limit=many").await?.status, 400);
    let metrics = get(address, "/metrics/snapshot").await?.json()?;
    assert_eq!(
        (&metrics["master/elected"], &metrics["master/cpus_used"]),
        (&1.0.into(), &1.0.into())
    );
    cluster.stop().await
}

#[tokio::test]
async fn the_version_is_whole_numbers_between_dots() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let version = get(server.address(), "/version").await?.json()?;
    let numbers: Vec<u32> = version["version"]
        .as_str()
        .unwrap_or_default()
        .split('.')
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    assert_eq!(numbers.len(), 3, "{version}");
    server.stop().await
}

#[tokio::test]
async fn a_leader_is_ready_and_redirects_to_itself() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let ready = get(server.address(), "/readyz").await?;
    assert_eq!((ready.status, &ready.json()?["ready"]), (200, &Value::Bool(true)));
    for path in ["/redirect", "/master/redirect"] {
        let answer = get(server.address(), path).await?;
        let location = format!("//{}", server.address());
        assert_eq!(
            (answer.status, answer.header("location")),
            (307, Some(location.as_str()))
        );
    }
    server.stop().await
}
