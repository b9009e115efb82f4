//! A seeded model test: a command that exits with 0 after waiting leaves the cluster running what was asked for.
//!
//! `PROFFER_SEED` chooses the steps, and `PROFFER_STEPS` their number.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_tests::caller::CommandOutput;
use proffer_tests::chaos::SplitMix;
use proffer_tests::{Teams, require_isolation, until};
use serde_json::{Value, json};

use super::deployments::{put_secret, start};

/// The server publishes its release and its secret. It exits if either is bad.
const SERVER: &str = "case $RELEASE$SECRET in *bad*) exit 3;; esac; echo $RELEASE $SECRET > page; \
                      exec python3 -m http.server --bind $BIND $PORT_HTTP";

#[derive(Clone, Copy, Debug)]
enum Step {
    Run,
    RunUnchanged,
    RunCrashing,
    RunOnLoopback,
    Update,
    Restart,
    Scale,
    RollBack,
    RotateSecret,
    BreakSecret,
    KillInstance,
    RestartScheduler,
    RestartMaster,
}

const STEPS: [Step; 13] = [
    Step::Run,
    Step::RunUnchanged,
    Step::RunCrashing,
    Step::RunOnLoopback,
    Step::Update,
    Step::Restart,
    Step::Scale,
    Step::RollBack,
    Step::RotateSecret,
    Step::BreakSecret,
    Step::KillInstance,
    Step::RestartScheduler,
    Step::RestartMaster,
];

#[derive(Clone, Debug, PartialEq)]
struct Spec {
    release: String,
    instances: u64,
}

struct Model {
    teams: Teams,
    /// The last specification that a command has reported as rolled out.
    spec: Spec,
    /// Such specifications, by version.
    versions: BTreeMap<u64, Spec>,
    secret: String,
}

impl Model {
    async fn wait_for(&self, args: &[&str]) -> anyhow::Result<CommandOutput> {
        self.teams.a.run(&[&["service"], args, &["--wait=50s"]].concat()).await
    }

    async fn run(&self, spec: &Spec, bind: &str) -> anyhow::Result<CommandOutput> {
        // Crashes fail the observation. Only a server that stays unready needs the progress deadline.
        let deadline = if bind == "0.0.0.0" { 50 } else { 2 };
        let spec = json!({
            "id": "web", "command": SERVER, "instances": spec.instances, "mem": 48, "ports": [{"name": "http"}],
            "env": {"RELEASE": spec.release, "BIND": bind, "SECRET": "{{secret.a/key}}"}, "on_secret_change": "restart",
            "readiness": {"http": {"port": "http"}, "interval_seconds": 0.1}, "kill_grace_seconds": 1, "drain_seconds": 0,
            "backoff": {"initial_ms": 50, "max_ms": 200},
            "update": {"min_ready_seconds": 0.2, "progress_deadline_seconds": deadline},
        });
        self.wait_for(&["run", &self.teams.file("web.json", &spec.to_string())?])
            .await
    }

    async fn wait(&self) -> anyhow::Result<CommandOutput> {
        self.teams.a.run(&["service", "wait", "web", "--within=50s"]).await
    }

    async fn instances(&self) -> anyhow::Result<Vec<Value>> {
        let rows = self.teams.a.retry(&["service", "show", "web", "-o", "jsonl"]).await?;
        Ok(rows.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    }

    /// Checks that the command has succeeded, and that each instance serves `spec` and the secret at its address.
    async fn confirm(&mut self, output: &CommandOutput, spec: Spec) -> anyhow::Result<()> {
        ensure!(output.code == 0, "{output:?}");
        let instances = self.instances().await?;
        ensure!(instances.len() as u64 == spec.instances, "{instances:?}");
        for instance in &instances {
            let address = format!(
                "{}:{}",
                instance["host"].as_str().context("a host")?,
                instance["ports"]["http"]
            );
            let page = Request::get(address, "/page").send().await?.text();
            assert_eq!(page, format!("{} {}", spec.release, self.secret), "{output:?}");
        }
        let version = instances[0]["service_version"].as_u64().context("a version")?;
        self.versions.insert(version, spec.clone());
        self.spec = spec;
        Ok(())
    }

    async fn put_secret(&mut self, secret: String) -> anyhow::Result<()> {
        self.secret = secret;
        put_secret(&self.teams, "a/key", &self.secret).await
    }

    async fn rotate(&mut self, secret: String) -> anyhow::Result<CommandOutput> {
        self.put_secret(secret).await?;
        self.run(&self.spec, "0.0.0.0").await
    }

    async fn take(&mut self, step: Step, number: usize, random: &mut SplitMix) -> anyhow::Result<()> {
        let mut spec = self.spec.clone();
        let release = format!("r{number}");
        let output = match step {
            Step::Run => {
                spec = Spec {
                    release,
                    instances: 1 + random.below(2),
                };
                self.run(&spec, "0.0.0.0").await?
            }
            Step::RunUnchanged => {
                self.confirm(&self.run(&spec, "0.0.0.0").await?, spec.clone()).await?;
                let output = self.run(&spec, "0.0.0.0").await?;
                ensure!(output.stdout.contains("unchanged"), "{output:?}");
                output
            }
            Step::RunCrashing | Step::RunOnLoopback => {
                let failed = match step {
                    Step::RunCrashing => {
                        self.run(
                            &Spec {
                                release: "bad".to_owned(),
                                ..spec
                            },
                            "0.0.0.0",
                        )
                        .await?
                    }
                    _ => self.run(&spec, "127.0.0.1").await?,
                };
                ensure!(failed.code == 1 && self.wait().await?.code == 1, "{failed:?}");
                spec = self.spec.clone();
                self.run(&spec, "0.0.0.0").await?
            }
            Step::Update => {
                spec.release = release;
                self.wait_for(&["update", "web", &format!("--set=env.RELEASE={}", spec.release)])
                    .await?
            }
            Step::Restart => self.wait_for(&["restart", "web"]).await?,
            Step::Scale => {
                spec.instances = spec.instances % 3 + 1;
                self.wait_for(&["scale", "web", &spec.instances.to_string()]).await?
            }
            Step::RollBack => {
                let output = self.wait_for(&["rollback", "web"]).await?;
                let Some(previous) = self.versions.values().rfind(|other| other.release != spec.release) else {
                    ensure!(output.code == 5, "there is no other release: {output:?}");
                    return Ok(());
                };
                spec = previous.clone();
                output
            }
            Step::RotateSecret => {
                self.put_secret(format!("s{number}")).await?;
                self.wait().await?
            }
            Step::BreakSecret => {
                let failed = self.rotate(format!("bad{number}")).await?;
                let repeated = self.run(&spec, "0.0.0.0").await?;
                ensure!(failed.code == 1 && repeated.code == 1, "{failed:?} {repeated:?}");
                ensure!(self.wait().await?.code == 1);
                self.put_secret(format!("s{number}")).await?;
                self.wait().await?
            }
            Step::KillInstance => {
                let task = self.instances().await?[0]["task"].clone();
                self.teams
                    .a
                    .succeed(&["kill", task.as_str().context("a task")?])
                    .await?;
                until("another task", async || Ok(self.instances().await?[0]["task"] != task)).await?;
                self.wait().await?
            }
            Step::RestartScheduler | Step::RestartMaster => {
                spec.release = release;
                let set = format!("--set=env.RELEASE={}", spec.release);
                self.teams.a.succeed(&["service", "update", "web", &set]).await?;
                match step {
                    Step::RestartScheduler => {
                        self.teams.schedulers[0].kill();
                        self.teams.schedulers[0].restart()?;
                    }
                    _ => self.teams.cluster.restart_master().await?,
                }
                self.instances().await?;
                self.wait().await?
            }
        };
        self.confirm(&output, spec).await?;
        let again = self.wait().await?;
        ensure!(again.code == 0, "{again:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_successful_wait_means_that_the_cluster_runs_what_was_asked_for() -> anyhow::Result<()> {
    require_isolation!();
    let seed = std::env::var("PROFFER_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let count = std::env::var("PROFFER_STEPS").map_or(Ok(STEPS.len()), |count| count.parse())?;
    let mut random = SplitMix(seed);
    let mut steps = Vec::from_iter(STEPS.into_iter().cycle().take(count));
    steps.sort_by_cached_key(|_| random.below(u64::MAX));
    let mut model = Model {
        teams: start("services-model").await?,
        spec: Spec {
            release: "first".to_owned(),
            instances: 1,
        },
        versions: BTreeMap::new(),
        secret: String::new(),
    };
    let first = model.rotate("first".to_owned()).await?;
    model.confirm(&first, model.spec.clone()).await?;
    for (number, step) in steps.iter().enumerate() {
        let taken = model.take(*step, number, &mut random).await;
        taken.with_context(|| format!("PROFFER_SEED={seed}, after {:?}", &steps[..=number]))?;
    }
    model.teams.stop().await
}
