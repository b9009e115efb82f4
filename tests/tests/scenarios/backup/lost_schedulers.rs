//! Restores after masters and schedulers were lost together: `docs/reference/cluster/restored.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, require_isolation, scheduler};
use serde_json::Value;

use crate::pool::Pool;
use crate::{proffer, succeed, until};

/// A cluster with one scheduler, and a directory that its tasks can write.
struct Site {
    cluster: Cluster,
    masters: String,
    shared: PathBuf,
    scheduler: LocalProcess,
    /// The command that lists the scheduler's workloads.
    list: &'static str,
}

/// A command that appends `start` to the file `log`, and waits up to five minutes for the file `end`. It appends `stop`
/// when it is asked to stop, and goes on waiting.
fn lingering(log: &str, end: &str) -> String {
    format!(
        "trap 'echo stop >> DIR/{log}' TERM; echo start >> DIR/{log}; \
         for _ in $(seq 3000); do [ -e DIR/{end} ] && exit; sleep 0.1; done"
    )
}

/// The arguments that submit the script of [`Site::write_stream`].
fn stream_file(name: &str) -> String {
    format!("DIR/{name}.sql --cpus 0.2 --epoch-ms 200 --wait 30")
}

impl Site {
    /// Starts the cluster, and takes a backup that lacks even the scheduler.
    async fn start(name: &str, program: &str, list: &'static str) -> anyhow::Result<Self> {
        let mut cluster = Cluster::builder(name)
            .as_administrator()
            .cpus(4.0)
            .mem(4096)
            .disk(256)
            .start()
            .await?;
        let masters = cluster.addresses();
        let shared = cluster.local().directory().join("shared");
        std::fs::create_dir(&shared)?;
        std::fs::set_permissions(&shared, std::fs::Permissions::from_mode(0o777))?;
        succeed(
            &masters,
            &["masters", "backup", &shared.join("backup").display().to_string()],
        )
        .await?;

        let program = program.replace("DIR", &shared.display().to_string());
        let args = Vec::from_iter(program.split(' '));
        let mut spec = scheduler::spec(&mut cluster, &masters, args[0], &args);
        spec.environment.clear();
        let (scheduler, _) = scheduler::start(spec).await?;
        let site = Self {
            cluster,
            masters,
            shared,
            scheduler,
            list,
        };
        site.eventually(list).await?;
        Ok(site)
    }

    /// Replaces `DIR` by the shared directory.
    fn expand(&self, text: &str) -> String {
        text.replace("DIR", &self.shared.display().to_string())
    }

    fn write(&self, name: &str, text: &str) -> std::io::Result<()> {
        std::fs::write(self.shared.join(name), self.expand(text))
    }

    async fn run(&self, command: &str) -> anyhow::Result<String> {
        let command = self.expand(command);
        Ok(succeed(&self.masters, &Vec::from_iter(command.split(' '))).await?.0)
    }

    async fn put_secret(&mut self, value: &str) -> anyhow::Result<()> {
        self.write("word", value)?;
        let mut put = self.cluster.administrator()?.command(&["secret", "put", "all/word"]);
        let output = put
            .stdin(std::fs::File::open(self.shared.join("word"))?)
            .output()
            .await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    async fn eventually(&self, command: &str) -> anyhow::Result<()> {
        until(command, async || Ok(self.run(command).await.is_ok())).await
    }

    async fn refuses(&self, command: &str) -> anyhow::Result<()> {
        let error = self.run(command).await.err().context("the command has succeeded")?;
        ensure!(error.to_string().contains("held after a restore"), "{error}");
        Ok(())
    }

    fn words(&self, name: &str) -> String {
        let text = std::fs::read_to_string(self.shared.join(name)).unwrap_or_default();
        Vec::from_iter(text.split_whitespace()).join(" ")
    }

    async fn wait_for_words(&self, name: &str, expected: &str) -> anyhow::Result<()> {
        let waited = until(expected, async || Ok(self.words(name) == expected)).await;
        waited.with_context(|| format!("{name} has `{}`", self.words(name)))
    }

    async fn restore(&mut self) -> anyhow::Result<()> {
        self.scheduler.kill();
        self.cluster.master().kill();
        let work = self.cluster.local().directory().join("master/work");
        super::restore(&work, &self.expand("DIR/backup")).await?;
        self.restart().await
    }

    async fn restart(&mut self) -> anyhow::Result<()> {
        self.scheduler.kill();
        self.cluster.restart_master().await?;
        self.scheduler.restart()?;
        self.eventually(self.list).await
    }

    /// The reason of each hold, by name.
    async fn holds(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let report: Value = serde_json::from_slice(&proffer(&self.masters, &["status", "--json"]).await?.stdout)?;
        let findings = report["findings"].as_array().context("no findings")?.iter();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let held = findings.filter(|finding| finding["kind"] == "restored");
        Ok(held
            .map(|finding| (text(&finding["names"][0]), text(&finding["reason"])))
            .collect())
    }

    async fn wait_for_holds(&self, names: &[&str]) -> anyhow::Result<()> {
        let waited = until("the holds", async || Ok(self.holds().await?.keys().eq(names))).await;
        waited.context(format!("expected {names:?}, found {:#?}", self.holds().await))
    }

    /// Runs the command that a hold prints and that starts with `prefix`.
    async fn follow(&self, name: &str, prefix: &str, file: &str) -> anyhow::Result<String> {
        let reason = self.holds().await?.remove(name).context("no such hold")?;
        let mut commands = reason.split('`').filter_map(|text| text.strip_prefix("proffer "));
        let command = commands
            .find(|command| command.starts_with(prefix))
            .context(reason.clone())?;
        self.run(&command.replace("FILE", file)).await
    }

    async fn running(&mut self, prefix: &str) -> anyhow::Result<BTreeSet<String>> {
        let tasks = self.cluster.operator().get_tasks().await?.tasks.into_iter();
        let running = tasks.filter(|task| task.state() == TaskState::TaskRunning);
        Ok(running
            .map(|task| task.task_id.value)
            .filter(|id| id.starts_with(prefix))
            .collect())
    }

    /// Deploys a service whose instances append their release to the file with its id.
    async fn deploy(&self, id: &str, release: &str, more: &str) -> anyhow::Result<()> {
        let spec = format!(
            "id: {id}\ncommand: echo {release} >> DIR/{id}; exec sleep 1000\ncpus: 0.1\nmem: 32\n\
             update: {{min_ready_seconds: 0}}\n{more}"
        );
        self.write(&format!("{id}-{release}.yaml"), &spec)?;
        self.run(&format!("service run DIR/{id}-{release}.yaml --wait 30"))
            .await
            .map(drop)
    }

    /// Submits three tasks. Each appends its index to the file with the job's name, and waits for `NAME-INDEX`.
    async fn submit(&self, name: &str) -> anyhow::Result<()> {
        let spec = format!(
            "name: {name}\nat_most_once: true\narray: 1-3\nparallel: 1\ncpus: 0.1\nmem: 32\n\
             command: echo $JOB_INDEX >> DIR/{name}; until [ -e DIR/{name}-$JOB_INDEX ]; do sleep 0.1; done"
        );
        self.write(&format!("{name}.yaml"), &spec)?;
        self.run(&format!("job run DIR/{name}.yaml")).await?;
        self.wait_for_words(name, "1").await
    }

    async fn finish(&self, name: &str) -> anyhow::Result<()> {
        (1..=3).try_for_each(|index| self.write(&format!("{name}-{index}"), ""))?;
        self.run(&format!("job wait {name}.1 --within 30")).await?;
        self.wait_for_words(name, "1 2 3").await
    }

    async fn submit_repeatable(&self, name: &str, fields: &str) -> anyhow::Result<()> {
        let spec = format!("name: {name}\nmem: 32\n{fields}\ncommand: {}", lingering(name, "end"));
        self.write(&format!("{name}.yaml"), &spec)?;
        self.run(&format!("job run DIR/{name}.yaml")).await.map(drop)
    }

    /// Deploys a service whose first task outlasts a kill until the file `ID-end` exists.
    async fn deploy_lingering(&self, id: &str, fields: &str) -> anyhow::Result<()> {
        let command = lingering(id, &format!("{id}-end"));
        let spec = format!(
            "id: {id}\ncpus: 0.1\nmem: 32\nkill_grace_seconds: 600\n{fields}\n\
             command: if [ -e DIR/{id} ]; then echo start >> DIR/{id}; exec sleep 300; fi; {command}"
        );
        self.write(&format!("{id}.yaml"), &spec)?;
        self.run(&format!("service run DIR/{id}.yaml")).await?;
        self.wait_for_words(id, "start").await
    }

    /// Starts a scheduler, with a short-lived service for which the master preempts batch tasks.
    async fn start_guaranteed_service(&mut self, cpus: u32) -> anyhow::Result<LocalProcess> {
        self.run(&format!("quota set web --guarantee cpus:{cpus};mem:64"))
            .await?;
        let args = ["services", "--role=web"];
        let mut spec = scheduler::spec(&mut self.cluster, &self.masters, "services", &args);
        spec.environment.clear();
        let (services, _) = scheduler::start(spec).await?;
        let service = format!("{{id: large, command: exit, cpus: {cpus}, mem: 32}}");
        self.write("large.yaml", &service)?;
        self.eventually("service run DIR/large.yaml").await?;
        Ok(services)
    }

    async fn run_state(&self, id: &str) -> anyhow::Result<String> {
        let shown: Value = serde_json::from_str(&self.run(&format!("job show {id} -o json")).await?)?;
        Ok(shown["state"].as_str().context("no state")?.to_owned())
    }

    /// The sorted numbers that a streaming job has published.
    fn numbers(&self, name: &str) -> anyhow::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for file in self.shared.join(name).read_dir().into_iter().flatten().flatten() {
            if !file.file_name().to_string_lossy().starts_with(['.', '_']) {
                for line in std::fs::read_to_string(file.path())?.lines() {
                    numbers.extend(serde_json::from_str::<Value>(line)?["n"].as_u64());
                }
            }
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    async fn wait_for_output(&self, name: &str) -> anyhow::Result<()> {
        let before = self.numbers(name)?.len();
        until(name, async || Ok(self.numbers(name)?.len() > before)).await
    }

    /// Waits until a job's numbers have no gaps or repeats. One listing is not enough: it can miss a file that is
    /// published meanwhile, and have a later one.
    async fn wait_for_exact_output(&self, name: &str) -> anyhow::Result<()> {
        let is_exact = async || Ok(self.numbers(name)?.windows(2).all(|pair| pair[0] + 1 == pair[1]));
        let waited = until("output without gaps or repeats", is_exact).await;
        waited.with_context(|| format!("{name}: {:?}", self.numbers(name)))
    }

    /// Writes the script of a streaming job that publishes a sequence of numbers. `options` are the generator's.
    fn write_stream(&self, name: &str, release: u32, options: &str) -> std::io::Result<()> {
        let script = format!(
            "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', {options});
             CREATE SINK results WITH (connector = 'files', path = 'DIR/{name}', format = 'json')
             AS SELECT n, {release} AS version FROM numbers;"
        );
        self.write(&format!("{name}.sql"), &script)
    }

    /// Submits a streaming job with endless numbers, and waits for its output.
    async fn stream(&self, name: &str, release: u32) -> anyhow::Result<()> {
        self.write_stream(name, release, "rate = 10")?;
        self.run(&format!("stream update {}", stream_file(name))).await?;
        self.wait_for_output(name).await
    }

    /// Updates a streaming job to another script than that of its state, which the scheduler does not know.
    async fn update_with_warning(&self, name: &str) -> anyhow::Result<()> {
        let command = self.expand(&format!("stream update {} --allow-state-loss", stream_file(name)));
        let (output, messages) = succeed(&self.masters, &Vec::from_iter(command.split(' '))).await?;
        let text = output + &messages;
        ensure!(
            text.contains("lose their state") && !text.contains("unchanged"),
            "{text}"
        );
        Ok(())
    }

    async fn stop(mut self) -> anyhow::Result<()> {
        self.scheduler.kill();
        self.cluster.stop().await
    }
}

const SERVICES: &str = "services --role=web";
const JOBS: &str = "jobs --role=lab --work-dir=DIR/uploads";
const SECRET: &str = "env: {WORD: '{{secret.all/word}}'}";
const VOLUME: &str = "volumes: [{persistent: {size: 16}, path: data}]\nports: [{name: client}]";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn services_that_differ_from_the_backup_keep_their_tasks_until_a_decision() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_services", SERVICES, "service ls").await?;
    site.deploy("db", "old", VOLUME).await?;
    for id in ["same", "undone", "removed", "scaled"] {
        site.deploy(id, "old", "").await?;
    }
    site.run("masters backup DIR/backup").await?;
    site.run("service rm removed").await?;
    site.run("service restart same --wait 30").await?;
    site.deploy("scaled", "old", "instances: 4").await?;
    for (id, more) in [("db", VOLUME), ("added", VOLUME), ("undone", ""), ("unwanted", "")] {
        site.deploy(id, "new", more).await?;
    }
    until("the end of the old tasks", async || {
        Ok(site.running("").await?.len() == 9)
    })
    .await?;
    let before = site.running("").await?;

    site.restore().await?;
    let held = [
        "services/added",
        "services/db",
        "services/removed",
        "services/scaled",
        "services/undone",
        "services/unwanted",
    ];
    site.wait_for_holds(&held).await?;
    site.restart().await?;
    site.wait_for_holds(&held).await?;
    site.refuses("service run DIR/db-old.yaml").await?;
    site.refuses("service restart db").await?;
    site.refuses("service update db --set mem=48").await?;
    site.eventually("service exec db -- true").await?;
    for command in ["why db", "service show db"] {
        let shown = site.run(command).await?;
        ensure!(shown.contains("held after a restore"), "{shown}");
    }

    for (id, release) in [("db", "new"), ("added", "new"), ("scaled", "old")] {
        let file = format!("DIR/{id}-{release}.yaml --wait 30");
        site.follow(&format!("services/{id}"), "service run", &file).await?;
    }
    site.follow("services/removed", "service rm", "").await?;
    site.wait_for_holds(&held[4..]).await?;
    let refusal = site
        .run("service rollback db")
        .await
        .err()
        .context("db was rolled back")?;
    ensure!(refusal.to_string().contains("must be named"), "{refusal}");
    ensure!(site.running("").await? == before);

    site.follow("services/undone", "masters accept-backup", "").await?;
    site.run("masters accept-backup --all").await?;
    site.wait_for_holds(&[]).await?;
    until("the backup's version", async || {
        Ok(site.words("undone").contains("new old"))
    })
    .await?;
    until("the kill", async || Ok(site.running("unwanted").await?.is_empty())).await?;

    site.restart().await?;
    site.run("service restart added --wait 30").await?;
    site.wait_for_holds(&[]).await?;
    ensure!(site.words("db") == "old new" && site.words("removed") == "old");
    ensure!(site.running("same").await?.is_subset(&before));
    ensure!(
        site.run("volumes ls")
            .await?
            .lines()
            .filter(|line| line.starts_with("added"))
            .count()
            == 1
    );
    site.run("service rollback db 1 --wait 30").await?;
    site.wait_for_words("db", "old new old").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn no_service_returns_to_the_secret_of_the_backup() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_secret", SERVICES, "service ls").await?;
    site.put_secret("one").await?;
    let watching = format!("{SECRET}\non_secret_change: restart");
    site.deploy("watching", "$WORD", &watching).await?;
    site.deploy("plain", "$WORD", SECRET).await?;
    site.deploy("updated", "old-$WORD", SECRET).await?;
    site.run("masters backup DIR/backup").await?;
    site.put_secret("two").await?;
    site.run("service restart plain --wait 30").await?;
    site.deploy("updated", "new-$WORD", SECRET).await?;
    until("the restart", async || Ok(site.words("watching").ends_with("two"))).await?;
    site.run("service wait watching").await?;

    site.restore().await?;
    let held = [
        "services/plain",
        "services/secret:all/word",
        "services/updated",
        "services/watching",
    ];
    site.wait_for_holds(&held).await?;
    site.follow("services/updated", "service run", "DIR/updated-new-$WORD.yaml")
        .await?;
    until("the end of the first difference", async || {
        Ok(site
            .holds()
            .await?
            .values()
            .all(|reason| !reason.contains("service run")))
    })
    .await?;
    site.restart().await?;
    site.wait_for_holds(&held).await?;
    site.refuses("service restart updated").await?;
    ensure!(
        site.holds()
            .await?
            .values()
            .all(|reason| reason.contains("`proffer secret put all/word`"))
    );

    site.put_secret("two").await?;
    site.wait_for_holds(&[]).await?;
    for id in ["plain", "updated", "watching"] {
        let before = site.words(id).len();
        site.eventually(&format!("service restart {id} --wait 30")).await?;
        until("a new task", async || Ok(site.words(id).len() > before)).await?;
        ensure!(site.words(id).matches("one").count() == 1, "{}", site.words(id));
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_new_run_gets_the_secret_of_the_backup_only_after_a_decision() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_job_secret", JOBS, "job ls").await?;
    site.put_secret("one").await?;
    site.run("masters backup DIR/backup").await?;
    site.put_secret("two").await?;
    site.write(
        "say.yaml",
        &format!("name: say\ncpus: 0.1\nmem: 32\ncommand: echo $WORD >> DIR/say\n{SECRET}"),
    )?;
    site.run("job run DIR/say.yaml").await?;
    site.run("job wait say.1 --within 30").await?;

    site.restore().await?;
    site.wait_for_holds(&["jobs/secret:all/word"]).await?;
    site.run("job run DIR/say.yaml").await?;
    site.wait_for_holds(&["jobs/lab/say.2", "jobs/secret:all/word"]).await?;
    ensure!(site.words("say") == "two");
    site.follow("jobs/secret:all/word", "masters accept-backup", "").await?;
    site.wait_for_words("say", "two one").await?;
    site.wait_for_holds(&[]).await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_service_that_the_backup_lacks_keeps_its_generated_values() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_password", SERVICES, "service ls").await?;
    let generated = "generated: {word: password, tls: certificate}\nenv: {WORD: '{{generated.word}}'}";
    site.deploy("db", "$WORD", &format!("{VOLUME}\n{generated}")).await?;
    let word = site.run("service generated db word").await?.trim().to_owned();
    let authority = site.run("service generated db tls").await?;
    let tasks = format!("{:?}", site.cluster.operator().get_tasks().await?);
    ensure!(tasks.contains("proffer/launch") && !tasks.contains(&word));

    site.restore().await?;
    site.wait_for_holds(&["services/db"]).await?;
    site.follow("services/db", "service run", "DIR/db-$WORD.yaml --wait 30")
        .await?;
    site.wait_for_holds(&[]).await?;
    site.run("service restart db --wait 30").await?;
    site.wait_for_words("db", &format!("{word} {word}")).await?;
    ensure!(site.run("service generated db tls").await? == authority);
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_version_does_not_start_on_the_volume_of_a_late_agent() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_late_volume", SERVICES, "service ls").await?;
    site.deploy("db", "old", VOLUME).await?;
    site.run("masters backup DIR/backup").await?;
    site.deploy("db", "new", VOLUME).await?;
    // Only the agent's record shows the newer version.
    site.scheduler.kill();
    let task = site.running("db").await?.pop_first().context("no task")?;
    site.run(&format!("kill {task}")).await?;
    site.cluster.agent(0).kill();

    site.restore().await?;
    site.cluster.restart_agent(0).await?;
    site.wait_for_holds(&["services/db"]).await?;
    site.follow("services/db", "service run", "DIR/db-new.yaml --wait 30")
        .await?;
    site.wait_for_words("db", "old new new").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn frameworks_that_the_backup_lacks_keep_their_tasks() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_frameworks", SERVICES, "service ls").await?;
    site.deploy("web", "new", "").await?;
    let mut pool = Pool::open(&site.masters, &["--master", &site.masters])?;
    pool.start("1", 0.1).await?;
    pool.next("running").await?;
    let before = site.running("").await?;

    site.restore().await?;
    site.wait_for_holds(&["services/web"]).await?;
    site.follow("services/web", "service run", "DIR/web-new.yaml --wait 30")
        .await?;
    ensure!(site.running("").await? == before);
    pool.start("2", 0.1).await?;
    ensure!(pool.next("running").await?["id"] == "2");
    drop(pool);
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn no_batch_task_runs_twice_and_no_run_id_is_used_again() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_jobs", JOBS, "job ls").await?;
    site.submit("known").await?;
    site.submit("cancelled").await?;
    site.run("masters backup DIR/backup").await?;
    site.run("job cancel cancelled").await?;
    for name in ["done", "lost", "unwanted"] {
        site.submit(name).await?;
    }
    site.finish("done").await?;
    for name in ["known", "lost"] {
        site.write(&format!("{name}-1"), "")?;
        site.wait_for_words(name, "1 2").await?;
    }

    // Until the agent returns, any of the waiting tasks may have run.
    site.cluster.agent(0).kill();
    site.restore().await?;
    site.wait_for_holds(&["jobs/lab/cancelled.1", "jobs/lab/known.1"])
        .await?;
    site.cluster.restart_agent(0).await?;
    let held = ["jobs/lab/cancelled.1", "jobs/lab/lost.1", "jobs/lab/unwanted.1"];
    site.wait_for_holds(&held).await?;
    site.restart().await?;
    site.wait_for_holds(&held).await?;
    site.finish("known").await?;

    site.follow(held[0], "job cancel", "").await?;
    let continued = site.follow(held[1], "job run", "DIR/lost.yaml").await?;
    ensure!(continued.trim() == "lost.1", "{continued}");
    site.finish("lost").await?;
    ensure!(site.running("unwanted").await?.len() == 1);
    site.follow(held[2], "masters accept-backup", "").await?;
    until("the kill", async || Ok(site.running("").await?.is_empty())).await?;
    site.wait_for_holds(&[]).await?;
    ensure!(site.words("cancelled") == "1");

    site.run("job run DIR/done.yaml").await?;
    site.run("job wait done.2 --within 30").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_run_that_was_cancelled_after_the_backup_waits_for_a_decision() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_cancellations", JOBS, "job ls").await?;
    let jobs = [("array", "array: 1-2"), ("gang", "gang: 2"), ("unwanted", "array: 1-2")];
    for (name, size) in jobs {
        site.submit_repeatable(name, &format!("cpus: 0.1\n{size}")).await?;
        site.wait_for_words(name, "start start").await?;
    }
    site.run("masters backup DIR/backup").await?;
    for (name, _) in jobs {
        site.run(&format!("job cancel {name}")).await?;
    }
    for (name, _) in jobs {
        until(name, async || Ok(site.run_state(name).await? == "cancelled")).await?;
    }

    site.restore().await?;
    let held = ["jobs/lab/array.1", "jobs/lab/gang.1", "jobs/lab/unwanted.1"];
    site.wait_for_holds(&held).await?;
    site.restart().await?;
    site.wait_for_holds(&held).await?;
    site.follow(held[2], "job cancel", "").await?;
    site.wait_for_holds(&held[..2]).await?;

    site.write("end", "")?;
    site.run("masters accept-backup --all").await?;
    for name in ["array", "gang"] {
        site.run(&format!("job wait {name}.1 --within 30")).await?;
        site.wait_for_words(name, "start start stop stop start start").await?;
    }
    ensure!(site.run_state("unwanted").await? == "cancelled");
    ensure!(site.words("unwanted") == "start start stop stop");
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_cancelled_run_is_held_while_its_tasks_are_in_their_grace_period() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_grace", JOBS, "job ls").await?;
    let fields = "cpus: 0.1\narray: 1-2\nparallel: 1\nkill_grace_seconds: 600";
    site.submit_repeatable("slow", fields).await?;
    site.wait_for_words("slow", "start").await?;
    site.run("masters backup DIR/backup").await?;
    site.run("job cancel slow").await?;
    site.wait_for_words("slow", "start stop").await?;

    site.restore().await?;
    site.wait_for_holds(&["jobs/lab/slow.1"]).await?;
    site.write("end", "")?;
    until("the end of the task", async || {
        Ok(site.run("job ls").await?.contains("2 waiting"))
    })
    .await?;
    site.restart().await?;
    site.wait_for_holds(&["jobs/lab/slow.1"]).await?;
    ensure!(site.words("slow") == "start stop");

    site.run("masters accept-backup --all").await?;
    site.run("job wait slow.1 --within 30").await?;
    site.wait_for_words("slow", "start stop start start").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_removed_service_is_held_while_its_task_is_in_its_grace_period() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_removal", SERVICES, "service ls").await?;
    site.deploy_lingering("slow", "").await?;
    site.run("masters backup DIR/backup").await?;
    site.run("service rm slow").await?;
    site.wait_for_words("slow", "start stop").await?;

    site.restore().await?;
    site.wait_for_holds(&["services/slow"]).await?;
    site.write("slow-end", "")?;
    site.follow("services/slow", "service rm", "").await?;
    site.wait_for_holds(&[]).await?;
    ensure!(site.words("slow") == "start stop");
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_service_with_an_unfinished_restart_is_held_until_it_is_submitted_again() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_restart", SERVICES, "service ls").await?;
    let in_place = "update: {minimum_healthy: 0, over_capacity: 0}";
    site.deploy_lingering("in-place", in_place).await?;
    site.deploy_lingering("surging", "update: {min_ready_seconds: 0}")
        .await?;
    site.run("masters backup DIR/backup").await?;
    for (id, words) in [("in-place", "start stop"), ("surging", "start start stop")] {
        site.run(&format!("service restart {id}")).await?;
        site.wait_for_words(id, words).await?;
    }

    site.restore().await?;
    site.wait_for_holds(&["services/in-place", "services/surging"]).await?;
    for (id, words) in [("in-place", "start stop start"), ("surging", "start start stop start")] {
        site.write(&format!("{id}-end"), "")?;
        let file = format!("DIR/{id}.yaml --wait 50");
        site.follow(&format!("services/{id}"), "service run", &file).await?;
        site.wait_for_words(id, words).await?;
    }
    site.wait_for_holds(&[]).await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_gang_that_lost_a_member_to_a_preemption_does_not_count_as_cancelled() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_gangs", JOBS, "job ls").await?;
    site.submit_repeatable("gang", "cpus: 2\ngang: 2").await?;
    site.wait_for_words("gang", "start start").await?;
    site.run("masters backup DIR/backup").await?;

    let mut services = site.start_guaranteed_service(2).await?;
    site.wait_for_words("gang", "start start stop stop").await?;
    // The guarantee keeps the gang waiting until the restore, which loses the guarantee.
    site.run("service rm large --wait 30").await?;
    until("the end of the members", async || {
        Ok(site.run("job ls").await?.contains("2 waiting"))
    })
    .await?;
    services.kill();
    site.restore().await?;

    site.write("end", "")?;
    site.run("job wait gang.1 --within 50").await?;
    site.wait_for_words("gang", "start start stop stop start start").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_lost_run_with_a_killed_task_continues_when_it_is_submitted_again() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_kill", JOBS, "job ls").await?;
    site.run("masters backup DIR/backup").await?;
    site.submit_repeatable("lost", "cpus: 0.1\narray: 1-2").await?;
    site.wait_for_words("lost", "start start").await?;
    site.run("job cancel lost --index 1").await?;
    until("the kill", async || {
        Ok(site.run("job tasks lost").await?.contains("cancelled"))
    })
    .await?;

    site.restore().await?;
    site.wait_for_holds(&["jobs/lab/lost.1"]).await?;
    site.follow("jobs/lab/lost.1", "job run", "DIR/lost.yaml").await?;
    site.wait_for_words("lost", "start start stop start").await?;
    site.write("end", "")?;
    site.run("job wait lost.1 --within 30").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_batch_task_runs_again_if_the_masters_are_lost_during_its_preemption() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_preemption", JOBS, "job ls").await?;
    site.submit_repeatable("known", "cpus: 2").await?;
    site.wait_for_words("known", "start").await?;
    site.run("masters backup DIR/backup").await?;
    site.submit_repeatable("lost", "cpus: 2").await?;
    site.wait_for_words("lost", "start").await?;

    let mut services = site.start_guaranteed_service(4).await?;
    for name in ["known", "lost"] {
        site.wait_for_words(name, "start stop").await?;
    }
    site.cluster.master().kill();
    services.kill();
    site.restore().await?;

    site.wait_for_words("known", "start stop start").await?;
    site.wait_for_holds(&["jobs/lab/lost.1"]).await?;
    site.follow("jobs/lab/lost.1", "job run", "DIR/lost.yaml").await?;
    site.wait_for_words("lost", "start stop start").await?;
    site.write("end", "")?;
    for name in ["known", "lost"] {
        site.run(&format!("job wait {name}.1 --within 30")).await?;
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn the_outputs_of_retries_after_the_backup_are_adopted() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_retries", JOBS, "job ls").await?;
    for (name, word) in [("done", "old"), ("failed", "bad"), ("slow", "old")] {
        let spec = format!(
            "name: {name}\ncpus: 0.1\nmem: 32\noutputs: o\nenv: {{WORD: {word}}}\n\
             command: echo $WORD | tee o >> DIR/{name}; while [ -e DIR/pause ]; do sleep 0.1; done; test $WORD != bad"
        );
        site.write("job.yaml", &spec)?;
        site.run("job run DIR/job.yaml").await?;
        let waited = site.run(&format!("job wait {name}.1 --within 30")).await;
        ensure!(waited.is_ok() == (word == "old"), "{waited:?}");
    }
    site.run("masters backup DIR/backup").await?;
    for name in ["done", "failed"] {
        site.run(&format!("job retry {name} --index 0 --env WORD=new")).await?;
        site.run(&format!("job wait {name}.1 --within 30")).await?;
    }
    site.write("pause", "")?;
    site.run("job retry slow --index 0 --env WORD=new").await?;
    site.wait_for_words("slow", "old new").await?;

    site.restore().await?;
    site.wait_for_holds(&["jobs/lab/slow.1"]).await?;
    std::fs::remove_file(site.shared.join("pause"))?;
    site.wait_for_holds(&[]).await?;
    site.restart().await?;
    for name in ["done", "failed", "slow"] {
        site.run(&format!("job wait {name}.1 --within 30")).await?;
        site.eventually(&format!("job download {name}.1 --to DIR/{name}-out"))
            .await?;
        ensure!(site.words(&format!("{name}-out/o")) == "new", "{name}");
    }
    let repeated = site.run("job retry done --index 0").await;
    let refusal = repeated.err().context("the retry has used the backup's variables")?;
    ensure!(refusal.to_string().contains("repeat their flags"), "{refusal}");
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn the_results_of_a_lost_run_are_named_and_can_be_cleaned() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_results", JOBS, "job ls").await?;
    site.run("masters backup DIR/backup").await?;
    site.run("job run --name lost --outputs o --wait=30 -- truncate -s 2M o")
        .await?;
    site.restore().await?;
    site.run("quota set lab --limit=disk:1 --disk-default=none").await?;

    let next = "--name next --outputs o -- touch o";
    until("the remedy", async || {
        Ok(site
            .run(&format!("job plan {next}"))
            .await?
            .contains("lab/lost.1 has 2"))
    })
    .await?;
    site.run("job clean lab/lost.1").await?;
    site.run(&format!("job run --wait=30 {next}")).await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn schedules_repeat_no_time() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_schedules", JOBS, "job ls").await?;
    let times = |site: &Site, name: &str| Vec::from_iter(site.words(name).split_whitespace().map(str::to_owned));
    for name in ["known", "added"] {
        site.run("masters backup DIR/backup").await?;
        let spec = format!(
            "name: {name}\nschedule: {{cron: '*/2 * * * * *', missed: all, overlap: queue}}\ncpus: 0.1\nmem: 32\n\
             command: echo $JOB_SCHEDULED_TIME $JOB_RUN >> DIR/{name}"
        );
        site.write(&format!("{name}.yaml"), &spec)?;
        site.run(&format!("job run DIR/{name}.yaml")).await?;
    }
    until("two runs", async || Ok(times(&site, "added").len() >= 4)).await?;

    site.restore().await?;
    site.wait_for_holds(&["jobs/lab/added"]).await?;
    site.follow("jobs/lab/added", "job run", "DIR/added.yaml").await?;
    site.wait_for_holds(&[]).await?;
    for name in ["known", "added"] {
        let before = times(&site, name).len();
        until("another run", async || Ok(times(&site, name).len() > before)).await?;
        let all = times(&site, name);
        ensure!(BTreeSet::from_iter(&all).len() == all.len(), "{all:?}");
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn streaming_jobs_continue_from_their_latest_state() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_streams", "streaming --store=DIR/store", "stream ls").await?;
    for name in ["same", "updated", "stopped"] {
        site.stream(name, 1).await?;
    }
    site.run("masters backup DIR/backup").await?;
    site.run("stream stop stopped").await?;
    site.run("stream restart same --wait 30").await?;
    for name in ["updated", "added"] {
        site.stream(name, 2).await?;
    }

    site.restore().await?;
    site.wait_for_holds(&["streaming/added", "streaming/stopped", "streaming/updated"])
        .await?;
    site.wait_for_output("same").await?;
    site.refuses("stream restart updated").await?;
    let without_flags = site.run("stream update DIR/added.sql").await;
    let refusal = without_flags.err().context("the flags were dropped")?;
    ensure!(refusal.to_string().contains("had cpus 0.2, epoch_ms 200;"), "{refusal}");
    ensure!(site.running("updated").await?.is_empty() && site.running("stopped").await?.is_empty());

    site.follow("streaming/stopped", "stream stop", "").await?;
    for name in ["updated", "added"] {
        site.follow(&format!("streaming/{name}"), "stream update", &stream_file(name))
            .await?;
    }
    site.wait_for_holds(&[]).await?;
    for name in ["same", "updated", "added"] {
        site.wait_for_output(name).await?;
        site.wait_for_exact_output(name).await?;
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn no_decision_returns_a_streaming_job_to_outdated_state() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("outdated_streams", "streaming --store=DIR/store", "stream ls").await?;
    let jobs = ["accepted", "ended", "stopped", "submitted", "moved"];
    let [recreated @ .., _] = jobs;
    for name in jobs {
        site.stream(name, 1).await?;
    }
    // The backup's attempt of this job has a higher number than that of its successor.
    site.run("stream restart stopped --wait 30").await?;
    site.run("stream stop ended --wait 30").await?;
    site.run("masters backup DIR/backup").await?;

    for name in ["accepted", "stopped", "submitted", "moved"] {
        site.run(&format!("stream stop {name} --wait 30")).await?;
    }
    let mut copy = std::process::Command::new("cp");
    copy.args(["-a", "store", "other"]).current_dir(&site.shared);
    ensure!(copy.status()?.success());
    let mut published = BTreeMap::new();
    for name in jobs {
        published.insert(name, site.numbers(name)?.len());
    }
    site.run(&format!("stream update {} --store DIR/other", stream_file("moved")))
        .await?;
    for name in recreated {
        site.run(&format!("stream rm {name}")).await?;
        std::fs::remove_dir_all(site.shared.join(name))?;
        site.stream(name, if name == "submitted" { 2 } else { 1 }).await?;
    }
    // Each job gets ahead of the state that the backup names, which would therefore repeat numbers.
    let pass = async |site: &Site, name: &str, count: usize| {
        until(name, async || Ok(site.numbers(name)?.len() > count + 10)).await
    };
    for name in jobs {
        pass(&site, name, published[name]).await?;
    }
    for name in ["ended", "stopped"] {
        site.run(&format!("stream stop {name} --wait 30")).await?;
    }

    site.restore().await?;
    let held = ["accepted", "moved", "stopped", "submitted"].map(|name| format!("streaming/{name}"));
    site.wait_for_holds(&held.each_ref().map(String::as_str)).await?;
    site.restart().await?;
    site.wait_for_holds(&held.each_ref().map(String::as_str)).await?;
    site.follow("streaming/stopped", "stream stop", "").await?;
    site.follow("streaming/submitted", "stream update", &stream_file("submitted"))
        .await?;
    site.run("masters accept-backup streaming/accepted streaming/moved")
        .await?;
    for name in ["ended", "stopped"] {
        site.run(&format!("stream restart {name} --wait 30")).await?;
    }
    for name in jobs {
        pass(&site, name, site.numbers(name)?.len()).await?;
        site.wait_for_exact_output(name).await?;
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn the_script_of_the_backup_needs_consent_to_run_on_the_state_of_another() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("other_script", "streaming --store=DIR/store", "stream ls").await?;
    let jobs = ["recreated", "returned", "updated"];
    for name in jobs {
        site.stream(name, 1).await?;
    }
    site.run("masters backup DIR/backup").await?;
    site.run("stream stop recreated --wait 30").await?;
    site.run("stream rm recreated").await?;
    std::fs::remove_dir_all(site.shared.join("recreated"))?;
    for name in jobs {
        site.stream(name, 2).await?;
    }

    site.restore().await?;
    let held = jobs.map(|name| format!("streaming/{name}"));
    site.wait_for_holds(&held.each_ref().map(String::as_str)).await?;
    site.restart().await?;
    site.wait_for_holds(&held.each_ref().map(String::as_str)).await?;
    site.run("masters accept-backup --all").await?;
    for name in jobs {
        until("the refusal of the workers", async || {
            let shown = site.run(&format!("stream show {name}")).await?;
            Ok(shown.contains("failed: worker 0: the snapshot was written by another script"))
        })
        .await?;
    }

    // The newer script needs no consent, and after it neither does the backup's.
    for name in ["recreated", "returned"] {
        site.stream(name, 2).await?;
        site.stream(name, 1).await?;
    }
    site.write_stream("updated", 1, "rate = 10")?;
    site.update_with_warning("updated").await?;
    for name in jobs {
        site.wait_for_output(name).await?;
        site.wait_for_exact_output(name).await?;
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_change_of_a_held_streaming_job_is_reviewed_against_its_latest_script() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("latest_script", "streaming --store=DIR/store", "stream ls").await?;
    for name in ["renamed", "third", "twice"] {
        site.stream(name, 1).await?;
    }
    site.run("masters backup DIR/backup").await?;
    for name in ["added", "third", "twice"] {
        site.stream(name, 2).await?;
    }
    // Another name for the source drops its position, so this update would be refused against the backup's script.
    let script = std::fs::read_to_string(site.shared.join("renamed.sql"))?;
    site.write("renamed.sql", &script.replace(" numbers", " others"))?;
    site.run(&format!("stream update {} --allow-state-loss", stream_file("renamed")))
        .await?;
    site.wait_for_output("renamed").await?;

    site.restore().await?;
    let jobs = ["added", "renamed", "third", "twice"];
    let held = jobs.map(|name| format!("streaming/{name}"));
    site.wait_for_holds(&held.each_ref().map(String::as_str)).await?;
    for name in ["added", "third"] {
        site.write_stream(name, 3, "rate = 10")?;
        let updated = site.run(&format!("stream update {}", stream_file(name))).await;
        let refusal = updated.err().context("a third script was accepted")?;
        ensure!(refusal.to_string().contains("First submit the file"), "{refusal}");
        ensure!(site.holds().await?.contains_key(&format!("streaming/{name}")));
        site.update_with_warning(name).await?;
    }
    site.follow("streaming/renamed", "stream update", &stream_file("renamed"))
        .await?;
    site.wait_for_output("renamed").await?;
    site.run("stream update DIR/twice.sql --cpus 0.2 --epoch-ms 200")
        .await?;
    site.stream("twice", 3).await?;
    for name in ["added", "third", "twice"] {
        site.wait_for_output(name).await?;
        site.wait_for_exact_output(name).await?;
    }
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_streaming_job_that_had_finished_in_the_backup_continues_its_later_run() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("finished_streams", "streaming --store=DIR/store", "stream ls").await?;
    let endless = ["recreated", "rerun", "stopped"];
    for name in endless.into_iter().chain(["finished"]) {
        site.write_stream(name, 1, "rows = 3")?;
        site.run(&format!("stream run DIR/{name}.sql --cpus 0.2")).await?;
        std::fs::remove_dir_all(site.shared.join(name))?;
    }
    site.run("masters backup DIR/backup").await?;
    site.run("stream rm recreated").await?;
    site.run("stream run DIR/finished.sql --cpus 0.2").await?;
    for name in endless {
        site.write_stream(name, 2, "rate = 10")?;
        site.run(&format!("stream run DIR/{name}.sql --cpus 0.2 --epoch-ms 200 --detach"))
            .await?;
        site.wait_for_output(name).await?;
    }
    site.run("stream stop stopped --wait 30").await?;

    site.restore().await?;
    site.wait_for_holds(&["streaming/recreated", "streaming/rerun"]).await?;
    for name in ["recreated", "rerun"] {
        site.follow(&format!("streaming/{name}"), "stream update", &stream_file(name))
            .await?;
    }
    site.run(&format!("stream update {}", stream_file("stopped"))).await?;
    for name in endless {
        site.wait_for_output(name).await?;
        site.wait_for_exact_output(name).await?;
    }

    // Only the snapshot store knows that this job's later run has finished too.
    let restarted = site.run("stream restart finished --wait 30").await?;
    let shown: Value = serde_json::from_str(&site.run("stream show finished -o json").await?)?;
    ensure!(shown["outcome"] == "finished", "{restarted}{shown}");
    assert_eq!(site.numbers("finished")?.len(), 3);
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_start_without_state_that_waited_in_the_backup_is_not_repeated() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("waiting_streams", "streaming --store=DIR/store", "stream ls").await?;
    site.write_stream("finished", 1, "rows = 3")?;
    site.run("stream run DIR/finished.sql --cpus 0.2").await?;
    site.stream("stopped", 1).await?;
    site.run("stream stop stopped --wait 30").await?;
    site.write_stream("large", 1, "rate = 10")?;
    site.run("stream update DIR/large.sql --cpus 3.5 --wait 30").await?;

    let jobs = ["finished", "new", "stopped"];
    for name in ["finished", "stopped"] {
        std::fs::remove_dir_all(site.shared.join(name))?;
    }
    for name in jobs {
        site.write_stream(name, 2, "rate = 10")?;
        site.run(&format!("stream run DIR/{name}.sql --cpus 1 --epoch-ms 200 --detach"))
            .await?;
    }
    site.run("masters backup DIR/backup").await?;
    site.run("stream stop large --wait 30").await?;
    for name in jobs {
        site.wait_for_output(name).await?;
    }

    site.restore().await?;
    site.wait_for_holds(&["streaming/large"]).await?;
    for name in jobs {
        site.wait_for_output(name).await?;
        site.wait_for_exact_output(name).await?;
    }
    site.stop().await
}

const PAIR_PACKAGE: &str = "
name: db
description: Two members
options:
  primary: {type: integer, default: 0}
actions:
  state:
    description: fails with the live state
    steps: ${{ fail('primary ' ~ primary ~ (' is verified' if state_verified else ' is in doubt')) }}
";
const PAIR: &str = "
id: db
command: exec sleep 1000
instances: 2
members: {primary: true}
readiness: {command: exit $(cat DIR/code-$INSTANCE_INDEX), interval_seconds: 0.2}
update: {min_ready_seconds: 0}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_restore_does_not_revert_a_promotion() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_primary", SERVICES, "service ls").await?;
    let wait_for_state = async |site: &Site, expected: &str| {
        until(expected, async || {
            let result = site.run("package run db state").await;
            Ok(result.is_err_and(|error| error.to_string().contains(expected)))
        })
        .await
    };
    std::fs::create_dir(site.shared.join("pair"))?;
    site.write("pair/package.yaml", PAIR_PACKAGE)?;
    site.write("pair/db.yaml", PAIR)?;
    site.write("code-0", "197")?;
    site.write("code-1", "0")?;
    site.run("package install DIR/pair --wait 30").await?;
    wait_for_state(&site, "primary 0 is verified").await?;
    site.run("masters backup DIR/backup").await?;

    site.write("code-0", "1")?;
    site.write("code-1", "197")?;
    wait_for_state(&site, "primary 1 is verified").await?;
    site.restore().await?;
    wait_for_state(&site, "primary 1 is in doubt").await?;
    site.write("code-0", "0")?;
    wait_for_state(&site, "primary 1 is verified").await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn the_holds_of_packages_name_package_commands() -> anyhow::Result<()> {
    require_isolation!();
    let mut site = Site::start("restored_packages", SERVICES, "service ls").await?;
    std::fs::create_dir(site.shared.join("nap"))?;
    let package = "name: nap\ndescription: Sleeps\noptions: {seconds: {type: integer, default: 1000}}";
    let template = "id: ${{ name }}\ncommand: exec sleep ${{ seconds }}\nupdate: {min_ready_seconds: 0}";
    site.write("nap/package.yaml", package)?;
    site.write("nap/nap.yaml", template)?;
    site.run("package install DIR/nap --name old --wait 30").await?;
    site.run("masters backup DIR/backup").await?;
    site.run("package upgrade old --set seconds=2000 --wait 30").await?;
    site.run("package install DIR/nap --name new --wait 30").await?;

    site.restore().await?;
    site.wait_for_holds(&["services/new", "services/old"]).await?;
    site.refuses("package upgrade old --set seconds=3000").await?;
    let holds = site.holds().await?;
    for (name, options) in [("new", "--wait 30"), ("old", "--set seconds=2000 --wait 30")] {
        let reason = &holds[&format!("services/{name}")];
        let command = reason.split('`').find_map(|text| text.strip_prefix("proffer package "));
        let command = command.context(reason.clone())?.replace("PACKAGE", "DIR/nap");
        site.run(&format!("package {command} {options}")).await?;
    }
    site.wait_for_holds(&[]).await?;
    site.stop().await
}
