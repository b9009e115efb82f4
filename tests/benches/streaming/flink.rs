//! The Flink baseline. It needs a JDK, and `FLINK_LIB` must name the directory of Flink's jars, such as `pyflink/lib`
//! of the `apache-flink-libraries` package.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

const PROGRAM: &str = include_str!("flink/Jobs.java");

/// An installed Flink with our jobs compiled.
#[derive(Debug)]
pub(crate) struct Flink {
    jars: PathBuf,
    directory: PathBuf,
}

/// The cost of one run.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Cost {
    /// The number of input rows.
    pub(crate) events: u64,
    /// CPU time of the whole process, in seconds.
    pub(crate) processor_seconds: f64,
}

impl Cost {
    /// CPU seconds per million rows.
    pub(crate) fn per_million(&self) -> f64 {
        self.processor_seconds / (self.events as f64 / 1e6)
    }
}

impl Flink {
    /// Compiles the jobs into `directory`. Returns the reason if Flink is unavailable.
    pub(crate) fn find(directory: &Path) -> Result<Flink, String> {
        let jars =
            std::env::var("FLINK_LIB").map_err(|_| "FLINK_LIB names no directory with Flink's jars".to_owned())?;
        let flink = Flink {
            jars: jars.into(),
            directory: directory.to_owned(),
        };
        flink.compile().map_err(|error| format!("{error:#}"))?;
        Ok(flink)
    }

    fn compile(&self) -> anyhow::Result<()> {
        let source = self.directory.join("Jobs.java");
        std::fs::write(&source, PROGRAM)?;
        let mut javac = Command::new("javac");
        javac.arg("-nowarn").arg("-d").arg(&self.directory).arg("-cp");
        let output = javac
            .arg(self.jars.join("*"))
            .arg(&source)
            .output()
            .context("run javac")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Runs a job several times in one JVM, and returns the cost of each run.
    pub(crate) fn run(&self, job: &str, events: u64, rounds: usize, lines: &Path) -> anyhow::Result<Vec<Cost>> {
        let mut java = Command::new("java");
        java.arg("-Xmx4g").arg("--add-opens=java.base/java.util=ALL-UNNAMED");
        java.arg("-cp")
            .arg(format!("{}:{}/*", self.directory.display(), self.jars.display()));
        java.arg("Jobs").arg(format!("{job}={events}x{rounds}"));
        java.arg("--checkpoints").arg(self.directory.join("checkpoints"));
        java.arg("--lines").arg(lines).stderr(Stdio::null());
        let output = java.output().context("run java")?;
        ensure!(output.status.success(), "Flink ended with {} in {job}", output.status);
        let text = String::from_utf8(output.stdout)?;
        let costs = text
            .lines()
            .filter(|line| line.starts_with('{'))
            .map(serde_json::from_str);
        let costs = costs.collect::<Result<Vec<Cost>, _>>()?;
        ensure!(costs.len() == rounds, "Flink told of {} runs of {rounds}", costs.len());
        Ok(costs)
    }
}
