//! The cluster of the matrix, team a's objects in it, and the values of the table's placeholders.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use proffer_proto::v1::TaskState;
use proffer_proto::v1::scheduler::Event;
use proffer_sdk::{Framework, State};
use proffer_tests::{Caller, Cluster, Teams, TestFramework, until};
use prost::Message as _;
use serde_json::{Value, json};
use tonic::Streaming;

use super::Column;
use super::requests::{STREAM_ID, call};
use super::table::{Port, Row};
use crate::shell;

/// A part of the name of each object of team a.
pub(super) const NAME: &str = "apple";
/// A part of its environments, output, SQL and stored values.
pub(super) const CONTENT: &str = "hush";

/// Makes each process log its router.
const LOG_ROUTES: &str = "--log-level=info,proffer::routes=debug";
const SQL: &str = "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 1); \
                   CREATE SINK discarded WITH (connector = 'blackhole') AS SELECT n, 'hush' AS word FROM numbers;";
/// No agent has so many CPUs, so a job that asks for them costs nothing.
const UNPLACEABLE_CPUS: f64 = 512.0;

/// A running task.
#[derive(Default)]
pub(super) struct Task {
    pub(super) framework: String,
    pub(super) id: String,
    container: String,
}

pub(super) struct World {
    pub(super) teams: Teams,
    pub(super) agent_id: String,
    pub(super) task_of_a: Task,
    pub(super) task_of_b: Task,
    agent: String,
    services: String,
    streaming: String,
    jobs: String,
    /// The value of each placeholder.
    values: BTreeMap<&'static str, String>,
    frameworks: Vec<TestFramework>,
    frameworks_of_a: Vec<String>,
    /// The stream id and the events of `$subscribed`, if the present row has it.
    subscription: Option<(String, Streaming<Bytes>)>,
    rows: usize,
}

impl World {
    pub(super) async fn start(audit_file: &Path) -> anyhow::Result<Self> {
        let builder = Cluster::builder("matrix").cpus(16.0).mem(8192);
        let builder = builder.master_arg(format!("--audit-file={}", audit_file.display()));
        let mut teams = Teams::start(builder.master_arg(LOG_ROUTES).agent_arg(LOG_ROUTES)).await?;
        teams.scheduler_flags.push(LOG_ROUTES.to_owned());
        let agent = teams.admin.operator().get_agents().await?.agents.remove(0).agent_info;
        let mut world = Self {
            services: teams.start_services().await?,
            streaming: teams.start_streaming().await?,
            jobs: teams.start_jobs().await?,
            agent: teams.cluster.local().agent_addresses()[0].clone(),
            agent_id: agent.id.context("an agent has an id")?.value,
            teams,
            task_of_a: Task::default(),
            task_of_b: Task::default(),
            values: BTreeMap::from([("$host", agent.hostname)]),
            frameworks: Vec::new(),
            frameworks_of_a: Vec::new(),
            subscription: None,
            rows: 0,
        };
        world.populate().await?;
        Ok(world)
    }

    async fn populate(&mut self) -> anyhow::Result<()> {
        let (a, admin) = (self.teams.a.clone(), self.teams.admin.clone());
        self.task_of_a = self.launch(Column::Own, "apple-task").await?;
        self.task_of_b = self.launch(Column::Other, "banana-task").await?;
        self.put_service("apple-service", 1).await?;
        self.put_job("apple-job", 0.1).await?;
        let upload = tempfile::tempdir()?;
        let upload = format!("--upload={}", upload.path().display());
        let batch = [
            "job",
            "run",
            "--name=apple-batch",
            "--cpus=0.1",
            &upload,
            "--outputs=stdout",
            "--wait",
            "--",
            "echo",
            CONTENT,
        ];
        a.succeed(&batch).await?;
        let shown = a.json(&["job", "show", "apple-batch"]).await?;
        let checksum = shown["upload"].as_str().context("a checksum")?;
        self.values.insert("$upload", checksum.to_owned());
        let state = State::of(a.masters(), "services/anna");
        state.put("apple-key", CONTENT).await?;
        let agent = self.agent_id.clone();
        admin.succeed(&["quota", "set", "a", "--limit=mem:4096"]).await?;
        admin.succeed(&["reserve", &agent, "disk:64", "--role=a"]).await?;
        admin
            .retry(&["volumes", "create", &agent, "apple-volume", "--role=a", "--size=8"])
            .await?;
        until("the service and the job to run", async || {
            let (_, service) = a.http("GET", &self.services, "/v1/services/apple-service", "").await?;
            let (_, job) = a.http("GET", &self.streaming, "/v1/jobs/apple-job", "").await?;
            let (service, job): (Value, Value) = (serde_json::from_str(&service)?, serde_json::from_str(&job)?);
            Ok(service["ready"] == 1 && job["phase"] == "running")
        })
        .await?;

        for framework in admin.operator().get_frameworks().await?.frameworks {
            let info = framework.framework_info;
            let placeholders = ["$services", "$jobs", "$streaming"].into_iter();
            let own = placeholders.filter(|placeholder| placeholder[1..] == info.name);
            self.values.extend(own.zip(info.id.map(|id| id.value)));
        }
        let Task {
            framework,
            id,
            container,
        } = &self.task_of_a;
        let reservation = json!({ "type": "DYNAMIC", "role": "a" });
        let reserved =
            json!({ "name": "disk", "type": "SCALAR", "scalar": { "value": 8 }, "reservations": [reservation] });
        let values = [
            ("$agent", agent),
            ("$framework", framework.clone()),
            ("$container", container.clone()),
            (
                "$sandbox",
                format!("/frameworks/{framework}/executors/{id}/runs/latest"),
            ),
            ("$reserved", reserved.to_string()),
            ("$data", self.teams.data.display().to_string()),
            ("$sql", SQL.to_owned()),
        ];
        self.values.extend(values);
        self.teams.file("job.sql", SQL)?;
        // `stream plan` prints the caller's own script, which must not look like a leak.
        self.teams.file("plain.sql", &SQL.replace(CONTENT, "plain"))?;
        self.teams.file(
            "service.yaml",
            "{id: apple-from-file, role: a, command: 'true', instances: 0}",
        )?;
        std::fs::create_dir_all(self.teams.data.join("package"))?;
        let manifest = "{name: p, description: d, options: {word: {type: string, default: public}}, \
                        connect: '${{ word }}', actions: {reset: {description: d, steps: '[{set: {word: other}}]'}}}";
        self.teams.file("package/package.yaml", manifest)?;
        let template = "{id: ${{ name }}, command: 'echo ${{ word }}', instances: 0}";
        self.teams.file("package/service.yaml", template)?;
        self.teams.file("access.yaml", "{}")?;
        Ok(())
    }

    /// Starts a framework of a team with one task. Both have this name.
    async fn launch(&mut self, team: Column, name: &str) -> anyhow::Result<Task> {
        let (role, user) = role_and_user(team);
        let info = Framework::new(name).role(role).user(user).build();
        let mut framework = TestFramework::subscribe(team.caller(self).masters(), info).await?;
        let offer = framework.next_offer_of(0.1, 32.0).await?;
        framework.calls().suppress(Vec::new()).await?;
        let value = if team == Column::Own { CONTENT } else { "public" };
        let task = shell("while echo $KEY; do sleep 0.5; done").env("KEY", value);
        let task = framework.launch(offer, task.with_id(name)).await?;
        let status = framework.wait_for(&task, TaskState::TaskRunning).await?;
        let container = status.container_status.and_then(|status| status.container_id);
        let task = Task {
            framework: framework.id().value.clone(),
            id: name.to_owned(),
            container: container.context("a running task has a container")?.value,
        };
        if team == Column::Own {
            self.frameworks_of_a.push(task.framework.clone());
        }
        while let Some(offer) = framework.take_offer(|_| true) {
            framework.decline(offer, 0.0).await?;
        }
        self.frameworks.push(framework);
        Ok(task)
    }

    async fn put_service(&self, id: &str, instances: u32) -> anyhow::Result<()> {
        let spec = json!({
            "id": id, "command": "echo $KEY; exec sleep 100000", "env": { "KEY": CONTENT }, "instances": instances,
            "mem": 32, "ports": [{ "name": "http" }], "update": { "min_ready_seconds": 0 },
        });
        put(&self.teams.a, &self.services, &format!("/v1/services/{id}"), &spec).await
    }

    async fn put_job(&self, name: &str, cpus: f64) -> anyhow::Result<()> {
        let spec = json!({ "name": name, "sql": SQL, "cpus": cpus });
        put(
            &self.teams.a,
            &self.streaming,
            &format!("/v1/jobs/{name}?new=true"),
            &spec,
        )
        .await
    }

    /// Waits until a service or a job is published to the masters, so that pages show it.
    async fn published(&self, page: &str, name: &str) -> anyhow::Result<()> {
        let Teams { admin, master, .. } = &self.teams;
        until(name, async || {
            Ok(admin.http("GET", master, page, "").await?.1.contains(name))
        })
        .await
    }

    /// Creates the objects that the row may change or remove.
    pub(super) async fn prepare(&mut self, row: &Row) -> anyhow::Result<()> {
        self.rows += 1;
        self.subscription = None;
        let name = format!("{NAME}-{:03}", self.rows);
        let has = |placeholder: &str| row.request.contains(placeholder);
        if has("$new-task") || has("$new-framework") {
            let task = self.launch(Column::Own, &name).await?;
            self.values.insert("$new-framework", task.framework);
            if has("/ui/") {
                self.published("/ui/tasks", &name).await?;
            }
        }
        if has("$new-service") {
            self.put_service(&name, 0).await?;
            if has("/ui/") {
                self.published("/ui/services", &name).await?;
            }
        }
        if has("$new-package") {
            let (directory, word) = (
                format!("{}/package", self.teams.data.display()),
                format!("word={CONTENT}"),
            );
            self.teams
                .a
                .succeed(&["package", "install", &directory, "--name", &name, "--set", &word])
                .await?;
        }
        if has("$new-job") {
            self.put_job(&name, UNPLACEABLE_CPUS).await?;
            if has("/ui/") {
                self.published("/ui/streaming", &name).await?;
            }
        }
        if has("$new-batch") {
            let cpus = format!("--cpus={UNPLACEABLE_CPUS}");
            self.teams
                .a
                .succeed(&["job", "run", "--name", &name, &cpus, "--", "echo", CONTENT])
                .await?;
            self.teams.a.succeed(&["job", "cancel", &name]).await?;
            if has("/ui/") {
                self.published("/ui/jobs", &name).await?;
            }
        }
        if has("$new-schedule") {
            let cpus = format!("--cpus={UNPLACEABLE_CPUS}");
            let run = [
                "job",
                "run",
                "--name",
                &name,
                &cpus,
                "--schedule=0 0 1 1 *",
                "--",
                "true",
            ];
            self.teams.a.succeed(&run).await?;
        }
        if has("$subscribed") {
            self.subscribe(&name).await?;
        }
        let names = [
            "$new-task",
            "$new-service",
            "$new-package",
            "$new-job",
            "$new-batch",
            "$new-schedule",
            "$unused",
        ];
        self.values.extend(names.map(|placeholder| (placeholder, name.clone())));
        Ok(())
    }

    /// Subscribes a framework of team a that gets no offers.
    async fn subscribe(&mut self, name: &str) -> anyhow::Result<()> {
        let info =
            json!({ "name": name, "user": "daemon", "roles": ["a"], "capabilities": [{ "type": "MULTI_ROLE" }] });
        let subscribe =
            json!({ "type": "SUBSCRIBE", "subscribe": { "framework_info": info, "suppressed_roles": ["a"] } });
        let token = self.teams.a.token().context("anna has a token")?;
        let metadata = [("authorization", format!("Bearer {token}"))];
        let response = call(
            &self.teams.master,
            &metadata,
            &format!("Scheduler/Subscribe {subscribe}"),
        )
        .await??;
        let stream_id = response
            .metadata()
            .get(STREAM_ID)
            .context("a stream id")?
            .to_str()?
            .to_owned();
        let mut events = response.into_inner();
        let event = Event::decode(events.message().await?.context("an event")?)?;
        let id = event.subscribed.context("the event SUBSCRIBED")?.framework_id.value;
        self.frameworks_of_a.push(id.clone());
        self.values.insert("$subscribed", id);
        self.subscription = Some((stream_id, events));
        Ok(())
    }

    /// Replaces the placeholders of a request.
    pub(super) fn fill(&self, request: &str, column: Column) -> String {
        let (role, user) = role_and_user(column);
        let request = request.replace("$own-role", role).replace("$own-user", user);
        let fill = |text: String, (placeholder, value): (&&str, &String)| text.replace(placeholder, value);
        self.values.iter().fold(request, fill)
    }

    /// Replaces the names and ids of team a's objects by ones that do not exist.
    pub(super) fn rename(&self, text: &str) -> String {
        let rename = |text: String, id: &String| text.replace(id, &format!("{}9999", &id[..id.len() - 4]));
        self.frameworks_of_a.iter().fold(text.replace(NAME, "ghost"), rename)
    }

    pub(super) fn is_framework_of_a(&self, word: &str) -> bool {
        self.frameworks_of_a.iter().any(|id| word.contains(id))
    }

    pub(super) fn stream_id(&self) -> Option<&str> {
        self.subscription.as_ref().map(|(id, _)| id.as_str())
    }

    pub(super) fn address(&self, port: Port) -> &str {
        match port {
            Port::Master => &self.teams.master,
            Port::Agent(_) => &self.agent,
            Port::Services => &self.services,
            Port::Streaming => &self.streaming,
            Port::Jobs => &self.jobs,
        }
    }

    /// The log file of the process behind each port.
    pub(super) fn logs(&mut self) -> [(&'static str, PathBuf); 5] {
        let teams = &mut self.teams;
        [
            ("master", teams.cluster.master().log_file()),
            ("agent", teams.cluster.agent(0).log_file()),
            ("services", teams.schedulers[0].log_file()),
            ("streaming", teams.schedulers[1].log_file()),
            ("jobs", teams.schedulers[2].log_file()),
        ]
    }

    pub(super) async fn stop(self) -> anyhow::Result<()> {
        self.teams.stop().await
    }
}

fn role_and_user(column: Column) -> (&'static str, &'static str) {
    match column {
        Column::Other => ("b", "www-data"),
        _ => ("a", "daemon"),
    }
}

async fn put(caller: &Caller, control: &str, path: &str, spec: &Value) -> anyhow::Result<()> {
    let (status, body) = caller.http("PUT", control, path, &spec.to_string()).await?;
    ensure!(status < 300, "PUT {path}: {status} {body}");
    Ok(())
}
