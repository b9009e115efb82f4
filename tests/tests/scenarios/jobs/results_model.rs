//! A seeded model of results on real processes. After each step, every promised output downloads whole, and the agent
//! has no other. `PROFFER_SEED` chooses the order of the steps. A short `keep_results` stands for passing days, which
//! the model in the scheduler's unit tests covers.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, Teams, require_isolation, until};
use proffer_units::random::SplitMix64;
use serde_json::json;

use super::files::fails;
use super::results::{sandboxes, until_shown};
use super::{job, start};

#[derive(Clone, Copy, Debug)]
enum Step {
    Submit,
    Cancel,
    Retry,
    Clean,
    Expire,
    Maintenance,
    FullDisk,
    Restart,
}

struct Model {
    teams: Teams,
    /// By run id, the versions of its two outputs; `None` once they must be gone.
    runs: BTreeMap<String, Option<[usize; 2]>>,
    /// The number of the current step, which the outputs of its tasks contain.
    version: usize,
}

impl Model {
    async fn submit(&mut self, flags: &[&str]) -> anyhow::Result<String> {
        let command = "(echo $JOB_INDEX $VERSION; seq 1000) > out";
        let env = json!({ "VERSION": self.version.to_string() });
        let file = job(
            &self.teams,
            "model",
            json!({ "command": command, "array": "0-1", "outputs": "out", "env": env }),
        )?;
        let id = self
            .teams
            .a
            .succeed(&[&["job", "run", &file], flags].concat())
            .await?
            .trim()
            .to_owned();
        self.runs.insert(id.clone(), Some([self.version; 2]));
        Ok(id)
    }

    /// `kept` is a run with outputs.
    async fn take(&mut self, step: Step, kept: &str) -> anyhow::Result<()> {
        let anna = self.teams.a.clone();
        match step {
            Step::Submit => drop(self.submit(&["--wait"]).await?),
            Step::Cancel => {
                let fields = json!({ "command": "true", "array": "1-10000", "outputs": "out", "cpus": 512 });
                for _ in 0..10 {
                    anna.succeed(&["job", "run", &job(&self.teams, "sweep", fields.clone())?])
                        .await?;
                    anna.succeed(&["job", "cancel", "sweep"]).await?;
                }
            }
            Step::Retry => {
                let version = format!("--env=VERSION={}", self.version);
                anna.succeed(&["job", "retry", kept, "--index=1", &version, "--wait"])
                    .await?;
                self.runs.get_mut(kept).and_then(Option::as_mut).context("outputs")?[1] = self.version;
            }
            Step::Clean => {
                anna.succeed(&["job", "clean", kept]).await?;
                self.runs.insert(kept.to_owned(), None);
            }
            Step::Expire => {
                let id = self.submit(&["--wait", "--keep-results=1s"]).await?;
                self.runs.insert(id, None);
            }
            Step::Maintenance => self.maintain().await?,
            Step::FullDisk => {
                let fields = json!({ "command": "head -c 12M /dev/zero > out", "outputs": "out" });
                anna.succeed(&["job", "run", &job(&self.teams, "filler", fields)?, "--wait"])
                    .await?;
                assert_eq!(anna.json(&["quota", "ls"]).await?[0]["results"]["disk"], 13.0);
                let id = self.submit(&[]).await?;
                until_shown(&anna, &id, "`proffer job clean ID`").await?;
                anna.succeed(&["job", "clean", "filler"]).await?;
                anna.succeed(&["job", "wait", &id]).await?;
            }
            Step::Restart => {
                self.teams.schedulers[0].kill();
                self.teams.schedulers[0].restart()?;
                anna.retry(&["job", "ls"]).await?;
            }
        }
        Ok(())
    }

    /// Takes the agent down, until it is back under a new id.
    async fn maintain(&self) -> anyhow::Result<()> {
        let admin = &self.teams.admin;
        let before = admin.json(&["agents"]).await?[0].clone();
        let host = before["hostname"].as_str().context("a host name")?;
        let warning = "unexpired results of a/model.";
        fails(
            admin,
            &["maintenance", "schedule", host, "--in=1", "--for=5"],
            0,
            warning,
        )
        .await?;
        fails(admin, &["maintenance", "start", host], 0, warning).await?;
        admin.succeed(&["maintenance", "stop", host]).await?;
        until("a new agent id", async || {
            let agents = admin.json(&["agents"]).await?;
            Ok(agents[0]["state"] == "active" && agents[0]["id"] != before["id"])
        })
        .await
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        let promised = 2 * self.runs.values().flatten().count();
        until("only the promised outputs to be left", async || {
            let all = sandboxes(&mut self.teams, 0, "");
            Ok(all.iter().filter(|sandbox| sandbox.join("out").exists()).count() <= promised)
        })
        .await?;

        let numbers: String = (1..=1000).map(|number| format!("{number}\n")).collect();
        for (id, versions) in &self.runs {
            let directory = tempfile::tempdir()?;
            let download = ["job", "download", id, &format!("--to={}", directory.path().display())];
            let Some(versions) = versions else {
                fails(&self.teams.a, &download, 1, "they are gone").await?;
                continue;
            };
            self.teams.a.succeed(&download).await?;
            for (index, version) in versions.iter().enumerate() {
                let output = fs::read_to_string(directory.path().join(format!("{index}/out")))?;
                ensure!(output == format!("{index} {version}\n{numbers}"), "{id}, task {index}");
            }
        }
        Ok(())
    }
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn promised_results_download_whole_and_all_others_are_gone() -> anyhow::Result<()> {
    use Step::*;
    require_isolation!();
    let seed = std::env::var("PROFFER_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let mut random = SplitMix64::new(seed);
    let mut steps = [
        Submit,
        Cancel,
        Retry,
        Clean,
        Expire,
        Maintenance,
        FullDisk,
        Restart,
        Retry,
    ];
    steps.sort_by_cached_key(|_| random.next_u64());

    let teams = start(Cluster::builder("jobs-results-model").disk(20)).await?;
    teams
        .admin
        .succeed(&["quota", "set", "a", "--limit=disk:100", "--disk-default=none"])
        .await?;
    let mut model = Model {
        teams,
        runs: BTreeMap::new(),
        version: 0,
    };
    for _ in 0..2 {
        model.submit(&["--wait"]).await?;
    }
    for (number, step) in steps.iter().enumerate() {
        model.version += 1;
        let kept = Vec::from_iter(model.runs.keys().filter(|id| model.runs[*id].is_some()).cloned());
        let history = || format!("seed {seed}: {:?}", &steps[..=number]);
        model
            .take(*step, &kept[random.next_u64() as usize % kept.len()])
            .await
            .with_context(history)?;
        model.check().await.with_context(history)?;
    }
    model.teams.cluster.expect_error("the master rejected this agent");
    model.teams.stop().await
}
