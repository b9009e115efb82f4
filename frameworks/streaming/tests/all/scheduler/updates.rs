//! The review of updates, restarts and reloads, and the instructions that workers get for them.

use proffer_http::client::Request;
use proffer_stream_engine::update::Resume;
use serde_json::{Value, json};

use super::*;

/// A script whose state depends on the history of a stream, and so cannot be rebuilt for another `modulus`.
pub(super) fn counts(modulus: u32) -> Value {
    let sql = format!(
        "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
         CREATE SINK o WITH (connector = 'blackhole') AS SELECT n % {modulus} AS k, COUNT(*) AS c FROM s GROUP BY n % {modulus};"
    );
    json!({ "name": "clicks", "sql": sql })
}

/// The instructions of a launched worker.
pub(super) struct Launch {
    pub(super) tasks: Vec<TaskInfo>,
    pub(super) assignment: Assignment,
    pub(super) resume: Resume,
}

impl Launch {
    pub(super) fn is_guarded(&self) -> bool {
        matches!(&self.assignment.program, Program::UpdatingSql(sql) if sql.contains("needs_a_newer_worker"))
    }

    pub(super) fn follows(&self, job: &Value) -> bool {
        let previous = self.resume.previous.as_ref();
        previous.is_some_and(|previous| previous.text.starts_with(job["sql"].as_str().unwrap()))
    }
}

impl Cluster {
    pub(super) async fn send(&self, method: &str, action: &str, body: &Value) -> (u16, Value) {
        let address = self.handle.as_ref().unwrap().control().to_string();
        let request = Request::new(method, address, format!("/v1/jobs/clicks{action}"));
        let response = request.json(body).send().await.unwrap();
        (response.status.as_u16(), response.json().unwrap())
    }

    pub(super) async fn accepted(&self, action: &str, body: &Value) -> Value {
        let (status, response) = self.send("POST", action, body).await;
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Returns the error of a request that must be refused and change nothing.
    async fn refused(&self, action: &str, body: &Value) -> String {
        let stored = async || self.state().get("job/clicks").await.unwrap().unwrap().value;
        let before = stored().await;
        let (status, response) = self.send("POST", action, body).await;
        assert_eq!(status, 409, "{response}");
        assert_eq!(stored().await, before);
        response["error"].as_str().unwrap().to_owned()
    }

    /// Waits until the next attempt runs.
    pub(super) async fn next_launch(&mut self) -> Launch {
        let tasks = self.launched().await;
        let assignment = assignment(&tasks[0]);
        self.until_running(&tasks, assignment.attempt).await;
        Launch {
            resume: secret_variable(&tasks[0], "PROFFER_STREAM_RESUME"),
            assignment,
            tasks,
        }
    }

    /// Commits a snapshot of the current attempt, and keeps it as a savepoint.
    pub(super) async fn commit(&self, epoch: u64) {
        self.write(|entry| {
            let manifest = format!("clicks/attempt-{}/{epoch}.json", entry.attempt);
            (entry.epoch, entry.manifest) = (epoch, Some(manifest.clone()));
            let at_ms = 0;
            entry.savepoints.push(Savepoint { epoch, manifest, at_ms });
        })
        .await;
        *self.worker.committed.lock().unwrap() = epoch;
        let is_reported = |job: &JobStatus| job.report.as_ref().is_some_and(|report| report.committed == epoch);
        self.wait("the commit", |job| job.committed == epoch && is_reported(job))
            .await;
    }

    /// Completes the requested stop, and waits for the next attempt.
    pub(super) async fn hand_over(&mut self) -> Launch {
        self.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
        self.write(|entry| entry.ended = Some(Ended::Savepoint)).await;
        self.next_launch().await
    }

    async fn crash(&mut self, launch: &Launch) -> Launch {
        self.update(&launch.tasks[0], TaskState::TaskFailed, "ended by signal 9 (SIGKILL)");
        self.next_launch().await
    }

    /// Starts a cluster with a job that has the savepoint 1.
    pub(super) async fn with_job(job: &Value) -> Cluster {
        let mut cluster = Cluster::start().await;
        cluster.accepted("/update", job).await;
        cluster.offer(1).await;
        assert!(!cluster.next_launch().await.is_guarded());
        cluster.commit(1).await;
        cluster
    }
}

#[tokio::test]
async fn an_update_without_a_store_keeps_the_one_that_has_the_snapshots() {
    let mut job = counts(2);
    job["store"] = "/srv/snapshots".into();
    let mut cluster = Cluster::with_job(&job).await;
    cluster.accepted("/update?allow_state_loss=true", &counts(3)).await;
    assert_eq!(cluster.hand_over().await.assignment.store, "/srv/snapshots");
}

#[tokio::test]
async fn state_is_lost_only_with_consent_for_that_change() {
    let mut cluster = Cluster::with_job(&counts(2)).await;
    let error = cluster.refused("/update", &counts(3)).await;
    assert!(
        error.contains("--allow-state-loss") && error.contains("start empty"),
        "{error}"
    );
    assert_eq!(cluster.send("PUT", "", &counts(3)).await.0, 409);
    let dry_run = cluster.accepted("/plan?allow_state_loss=true", &counts(3)).await;
    assert!(
        dry_run["refusal"].is_string() && dry_run["steps"][0].is_object(),
        "{dry_run}"
    );
    let job = cluster.wait("its status", |_| true).await;
    assert_eq!((job.versions.version, job.phase), (1, JobPhase::Running));

    cluster.accepted("/update?allow_state_loss=true", &counts(3)).await;
    let launch = cluster.hand_over().await;
    assert!(launch.resume.allow_state_loss && launch.is_guarded() && launch.follows(&counts(2)));
    // Until the first commit, the consent survives a crash, a failover and a restart, but covers no other script.
    let launch = cluster.crash(&launch).await;
    assert!(launch.resume.allow_state_loss && launch.is_guarded());
    cluster.fail_over().await;
    cluster.refused("/update", &counts(4)).await;
    cluster.accepted("/restart", &json!({})).await;
    cluster.accepted("/cancel", &json!({})).await;
    cluster.accepted("/restart", &json!({})).await;
    cluster.offer(1).await;
    let launch = cluster.next_launch().await;
    assert!(launch.resume.allow_state_loss && launch.follows(&counts(2)));

    cluster.commit(2).await;
    let launch = cluster.crash(&launch).await;
    assert!(!launch.resume.allow_state_loss && !launch.is_guarded() && launch.follows(&counts(3)));
    cluster.refused("/restart", &json!({ "savepoint": 1 })).await;
    cluster
        .accepted("/restart", &json!({ "savepoint": 1, "allow_state_loss": true }))
        .await;
    let launch = cluster.next_launch().await;
    assert!(launch.resume.allow_state_loss && launch.follows(&counts(2)));
}

#[tokio::test]
async fn a_stream_job_returns_to_its_old_script_and_savepoint() {
    let mut cluster = Cluster::with_job(&counts(2)).await;
    cluster.accepted("/update?allow_state_loss=true", &counts(3)).await;
    cluster.hand_over().await;
    cluster.commit(2).await;

    cluster.refused("/update", &counts(2)).await;
    cluster.accepted("/update?allow_state_loss=true", &counts(2)).await;
    cluster.accepted("/restart", &json!({ "savepoint": 1 })).await;
    let launch = cluster.next_launch().await;
    assert_eq!(launch.assignment.begin.epoch, 1);
    assert!(!launch.resume.allow_state_loss && launch.follows(&counts(2)));
}

#[tokio::test]
async fn an_uncommitted_update_is_taken_back_without_loss_and_can_no_longer_commit() {
    let mut cluster = Cluster::with_job(&counts(2)).await;
    cluster.accepted("/update?allow_state_loss=true", &counts(3)).await;
    let abandoned = cluster.hand_over().await.assignment;
    cluster.accepted("/update", &counts(2)).await;
    let entry = cluster
        .state()
        .get(snapshot_key(&abandoned.job))
        .await
        .unwrap()
        .unwrap();
    assert!(serde_json::from_slice::<CommitEntry>(&entry.value).unwrap().attempt > abandoned.attempt);
    let launch = cluster.next_launch().await;
    assert_eq!(launch.assignment.begin.manifest, abandoned.begin.manifest);
    assert!(!launch.resume.allow_state_loss && !launch.is_guarded());
}

#[tokio::test]
async fn a_snapshot_of_an_unknown_script_allows_only_an_unchanged_restart() {
    let mut cluster = Cluster::start().await;
    // An older scheduler has accepted version 2, and attempt 1 ran version 1.
    for (key, value) in RELEASED_JOB {
        let value = value.replace(r#""program":["./clicks"]"#, &format!(r#""sql":{}"#, counts(2)["sql"]));
        let value = value.replace(
            r#"{"version":1,"at_ms":1,"program_version":1"#,
            r#"{"version":2,"at_ms":1,"program_version":2"#,
        );
        cluster.state().put(key, value).await.unwrap();
    }
    cluster.fail_over().await;
    cluster.wait("its savepoint", |job| !job.savepoints.is_empty()).await;
    let mut extended = counts(2);
    let added = "CREATE SINK p WITH (connector = 'blackhole') AS SELECT n FROM s;";
    extended["sql"] = format!("{} {added}", extended["sql"].as_str().unwrap()).into();
    let error = cluster.refused("/update", &extended).await;
    assert!(error.contains("`proffer stream restart clicks`"), "{error}");
    cluster.refused("/restart", &json!({ "savepoint": 9 })).await;

    cluster.accepted("/restart", &json!({})).await;
    cluster.offer(1).await;
    let launch = cluster.next_launch().await;
    assert!(launch.resume.previous.is_none() && !launch.resume.allow_state_loss && !launch.is_guarded());
    cluster.commit(10).await;
    cluster.accepted("/update", &extended).await;
}

#[tokio::test]
async fn a_script_and_a_program_replace_each_other_only_with_consent() {
    let cluster = Cluster::with_job(&counts(2)).await;
    let program = json!({ "name": "clicks", "program": ["./clicks"] });
    cluster.refused("/update", &program).await;
    cluster.accepted("/update?allow_state_loss=true", &program).await;
    assert_eq!(
        cluster.send("POST", "/reload", &json!({ "tables": ["t"] })).await.0,
        400
    );
}

#[cfg(feature = "postgres")]
mod captured_tables {
    use super::*;

    fn mirror() -> Value {
        let server = "connector = 'postgres', host = 'db.invalid', database = 'd', user = 'u'";
        let sql = format!(
            "CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH ({server}, table = 't', slot = 't');
             CREATE SINK o WITH ({server}, table = 'o', key = 'id') AS SELECT * FROM t;"
        );
        json!({ "name": "clicks", "sql": sql })
    }

    #[tokio::test]
    async fn a_reload_is_repeated_until_it_is_committed() {
        let mut cluster = Cluster::with_job(&mirror()).await;
        let migration = async |cluster: &Cluster| cluster.send("GET", "", &Value::Null).await.1["migration"].take();
        for tables in [json!([]), json!(["t", "unknown"]), json!(["o"])] {
            assert_eq!(
                cluster.send("POST", "/reload", &json!({ "tables": tables })).await.0,
                400
            );
        }
        cluster.accepted("/reload", &json!({ "tables": ["t"] })).await;
        let first = cluster.hand_over().await;
        assert!(first.is_guarded() && !first.resume.allow_state_loss);
        // An update that changes nothing leaves the reload alone.
        cluster.accepted("/update", &mirror()).await;
        assert_eq!(migration(&cluster).await["reloads"], json!(["t"]));
        let repeated = cluster.crash(&first).await;
        assert_eq!(repeated.resume.reloads, first.resume.reloads);
        cluster.accepted("/update", &mirror()).await;
        cluster.commit(2).await;
        assert_eq!(migration(&cluster).await, Value::Null);
        let after = cluster.crash(&repeated).await;
        assert!(after.resume.reloads.is_empty() && !after.is_guarded());

        // A failed job is restarted for a reload.
        cluster.update(&after.tasks[0], TaskState::TaskFailed, "exited with code 65");
        cluster.wait("it to fail", |job| job.outcome.is_some()).await;
        cluster.accepted("/reload", &json!({ "tables": ["t"] })).await;
        cluster.offer(1).await;
        assert!(cluster.next_launch().await.resume.reloads["t"] > first.resume.reloads["t"]);
    }

    #[tokio::test]
    async fn a_savepoint_from_before_a_captured_table_is_behind_its_slot_too() {
        let mut cluster = Cluster::with_job(&mirror()).await;
        let other = mirror()
            .to_string()
            .replace("TABLE t", "TABLE u")
            .replace("FROM t", "FROM u")
            .replace("'t'", "'u'");
        cluster
            .accepted("/update", &serde_json::from_str(&other).unwrap())
            .await;
        cluster.hand_over().await;
        cluster.commit(2).await;
        cluster.refused("/restart", &json!({ "savepoint": 1 })).await;
        let accepted = cluster
            .accepted("/restart", &json!({ "savepoint": 1, "allow_state_loss": true }))
            .await;
        assert!(accepted["warnings"][0].as_str().unwrap().contains("no position of `u`"));
    }

    #[tokio::test]
    async fn a_savepoint_behind_the_slot_is_restored_only_with_a_reload() {
        let mut cluster = Cluster::with_job(&mirror()).await;
        cluster.accepted("/restart", &json!({ "savepoint": 1 })).await;
        assert!(cluster.next_launch().await.resume.reloads.is_empty());
        cluster.commit(2).await;
        let error = cluster.refused("/restart", &json!({ "savepoint": 1 })).await;
        assert!(error.contains("`proffer stream update`"), "{error}");
        let accepted = cluster
            .accepted("/restart", &json!({ "savepoint": 1, "allow_state_loss": true }))
            .await;
        assert!(
            accepted["warnings"][0]
                .as_str()
                .unwrap()
                .contains("may stay in the sinks")
        );
        let launch = cluster.next_launch().await;
        assert!(launch.assignment.begin.epoch == 1 && launch.resume.reloads.contains_key("t"));
    }
}
