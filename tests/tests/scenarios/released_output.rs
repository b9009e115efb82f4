//! The piped output, the JSON and the exit codes of everyday commands, compared with transcripts of the releases.
//!
//! `tests/fixtures/README.md` describes the transcripts, and how to record one.

mod comparison;
mod transcript;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, anyhow, bail, ensure};
use proffer_sdk::CREDENTIAL_VARIABLE;
use proffer_skip::wait::Wait;
use proffer_tests::cluster::released;
use proffer_tests::{Cluster, DEADLINE, Teams, require_isolation};
use tokio::process::Command;

use comparison::{Check, Output};
use transcript::Step;

const TRANSCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/commands");

#[tokio::test]
async fn scripts_for_a_release_keep_working() -> anyhow::Result<()> {
    require_isolation!();
    if let Ok(version) = std::env::var("PROFFER_RECORD_COMMANDS") {
        return record(&Path::new(TRANSCRIPTS).join(format!("{version}.txt"))).await;
    }
    let files = fs::read_dir(TRANSCRIPTS)?.collect::<Result<Vec<_>, _>>()?;
    ensure!(!files.is_empty(), "{TRANSCRIPTS} is empty");
    for file in files {
        let path = file.path();
        replay(&path).await.with_context(|| path.display().to_string())?;
    }
    Ok(())
}

async fn replay(path: &Path) -> anyhow::Result<()> {
    let shell = Shell::start(None).await?;
    for step in transcript::parse(&fs::read_to_string(path)?)? {
        let recorded = step.output.as_ref();
        let recorded = recorded.with_context(|| format!("`{}` is not recorded", step.command))?;
        let compare = async || Ok(step.check.compare(recorded, &shell.run(&step).await?));
        let what = format!("the released output of `{}`", step.command);
        if matches!(step.check, Check::Exit | Check::Text) {
            compare().await?.map_err(|change| anyhow!("{what}: {change}"))?;
        } else {
            // A row or a field may appear only after a moment, such as the first snapshot of a job.
            Wait::up_to(DEADLINE).every_ms(200).until(&what, compare).await?;
        }
    }
    shell.teams.stop().await
}

async fn record(path: &Path) -> anyhow::Result<()> {
    let program = released().context("PROFFER_RELEASED must name the program to record")?;
    let mut steps = transcript::parse(&fs::read_to_string(path)?)?;
    let shell = Shell::start(Some(program)).await?;
    for step in &mut steps {
        step.output = Some(shell.run(step).await?);
    }
    fs::write(path, steps.iter().map(Step::to_string).collect::<String>())?;
    shell.teams.stop().await
}

/// A shell for a cluster with all schedulers.
struct Shell {
    teams: Teams,
    program: PathBuf,
}

impl Shell {
    async fn start(program: Option<PathBuf>) -> anyhow::Result<Self> {
        let builder = Cluster::builder("released-output").program(program);
        let builder = builder.cpus(4.0).mem(4096).disk(4096);
        let builder = builder.agent_arg("--attributes=rack:r1");
        let mut teams = Teams::start(builder.agent_arg("--writable=/var/tmp")).await?;
        teams.start_services().await?;
        teams.start_jobs().await?;
        teams.start_streaming().await?;
        let program = teams.cluster.program();
        Ok(Self { teams, program })
    }

    async fn run(&self, step: &Step) -> anyhow::Result<Output> {
        let caller = match step.caller.as_str() {
            "user" => &self.teams.a,
            "admin" => &self.teams.admin,
            "revoked" => &self.teams.revoked,
            other => bail!("unknown caller `{other}`"),
        };
        let output = Command::new("sh")
            .arg("-c")
            .arg(format!("proffer() {{ \"$0\" \"$@\"; }}; {}", step.command))
            .arg(&self.program)
            .current_dir(&self.teams.data)
            .env("PROFFER_MASTER", &self.teams.master)
            .env("XDG_CONFIG_HOME", &self.teams.data)
            .env(CREDENTIAL_VARIABLE, caller.token().unwrap_or_default())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(DEADLINE, output).await;
        let output = output.with_context(|| format!("`{}` timed out", step.command))??;
        print!("$ {}\n{}", step.command, String::from_utf8_lossy(&output.stderr));
        Ok(Output {
            code: output.status.code().context("a signal stopped the shell")?,
            stdout: String::from_utf8(output.stdout)?,
        })
    }
}
