//! Verdicts on changes, rollbacks, and repeated requests.

use proffer_sdk::proto::v1::{Label, Labels};
use serde_json::{Value, json};

use super::updates::{Launch, counts};
use super::*;

impl Cluster {
    /// Returns the state of the change in a response.
    async fn verdict(&self, response: &Value) -> Value {
        let (_, job) = self.send("GET", "", &Value::Null).await;
        let mut changes = job["changes"].as_array().unwrap().iter();
        changes.find(|change| change["id"] == response["change"]).unwrap()["state"].clone()
    }

    fn fail_for_good(&self, launch: &Launch) {
        self.update(&launch.tasks[0], TaskState::TaskFailed, "exited with code 65");
    }
}

#[tokio::test]
async fn a_failed_change_returns_to_the_last_proven_version_after_a_failover() {
    let mut cluster = Cluster::with_job(&counts(2)).await;
    let first = cluster.accepted("/update?allow_state_loss=true", &counts(3)).await;
    cluster.hand_over().await;
    let second = cluster.accepted("/update?allow_state_loss=true", &counts(4)).await;
    let launch = cluster.next_launch().await;
    // It asks for what is already on trial, and so shares that verdict.
    let unchanged = cluster.accepted("/update", &counts(4)).await;
    assert_eq!(cluster.verdict(&first).await, "superseded");
    assert_eq!(cluster.verdict(&second).await, "pending");

    cluster.fail_over().await;
    cluster.until_running(&launch.tasks, launch.assignment.attempt).await;
    cluster.fail_for_good(&launch);
    let restored = cluster.next_launch().await;
    assert!(!restored.resume.allow_state_loss && !restored.is_guarded() && restored.follows(&counts(2)));
    assert_eq!(restored.assignment.begin.epoch, 1);
    for change in [second, unchanged] {
        assert_eq!(cluster.verdict(&change).await, "rolled_back");
    }
}

#[tokio::test]
async fn a_failed_return_to_a_savepoint_continues_from_the_latest_snapshot() {
    let mut cluster = Cluster::with_job(&counts(2)).await;
    cluster.commit(7).await;
    let restart = cluster.accepted("/restart", &json!({"savepoint": 1})).await;
    let launch = cluster.next_launch().await;
    assert_eq!(launch.assignment.begin.epoch, 1);

    cluster.fail_for_good(&launch);
    assert_eq!(cluster.next_launch().await.assignment.begin.epoch, 7);
    assert_eq!(cluster.verdict(&restart).await, "rolled_back");
}

#[tokio::test]
async fn a_commit_is_no_proof_and_ends_the_way_back_if_it_has_other_state() {
    let mut cluster = Cluster::with_job(&counts(2)).await;
    let update = cluster.accepted("/update?allow_state_loss=true", &counts(3)).await;
    cluster
        .worker
        .diagnostics
        .lock()
        .unwrap()
        .insert("readiness".to_owned(), json!({"has_published": false}));
    let launch = cluster.hand_over().await;
    assert!(launch.resume.early_snapshot);
    cluster.commit(2).await;
    assert_eq!(cluster.verdict(&update).await, "pending");

    cluster.fail_for_good(&launch);
    let job = cluster.wait("its end", |job| job.outcome.is_some()).await;
    assert_eq!((job.versions.version, job.committed), (2, 2));
    assert_eq!(cluster.verdict(&update).await, "failed");
}

#[tokio::test]
async fn a_rollback_restores_the_digest_of_a_tag_that_has_moved() {
    let mut job = counts(2);
    job["image"] = "shop:main".into();
    let mut cluster = Cluster::with_job(&job).await;
    let image_of = |launch: &Launch| {
        let mesos = launch.tasks[0].container.clone().unwrap().mesos.unwrap();
        mesos.image.unwrap().docker.unwrap().name
    };
    for digest in ["sha256:good", "sha256:bad"] {
        let restart = cluster.accepted("/restart", &json!({})).await;
        let launch = cluster.hand_over().await;
        assert_eq!(image_of(&launch), "shop:main");
        let mut status = testing::status(&launch.tasks[0].task_id, HOST, TaskState::TaskRunning);
        let label = Label {
            key: "image_digest".to_owned(),
            value: Some(digest.to_owned()),
        };
        status.labels = Some(Labels { labels: vec![label] });
        cluster.master.update(status);
        if digest == "sha256:bad" {
            cluster.fail_for_good(&launch);
        } else {
            cluster.commit(2).await;
            assert_eq!(cluster.verdict(&restart).await, "done");
        }
    }
    assert_eq!(image_of(&cluster.next_launch().await), "shop:main@sha256:good");
}

#[tokio::test]
async fn a_repeated_request_takes_effect_once_even_after_a_failover() {
    let mut cluster = Cluster::start().await;
    let requests = [
        ("PUT", "?new=true&request_id=a", counts(2), 1),
        ("POST", "/cancel?request_id=b", json!({}), 1),
        ("POST", "/restart?request_id=c", json!({}), 2),
    ];
    for _ in 0..2 {
        for (method, action, body, version) in &requests {
            let (status, response) = cluster.send(method, action, body).await;
            assert_eq!((status, &response["version"]), (200, &json!(version)), "{action}");
        }
        assert_eq!(cluster.wait("its status", |_| true).await.outcome, None);
        cluster.fail_over().await;
    }
    assert_eq!(cluster.send("POST", "/stop?request_id=c", &json!({})).await.0, 409);
}
