//! The batch jobs of the Python package.

use std::ffi::{OsStr, OsString};

use anyhow::ensure;
use proffer_tests::{Cluster, DEADLINE, Teams, require_isolation};
use tokio::process::Command;

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sdk/python");

/// Returns `None`, and reports the test as skipped, if there is none.
pub(crate) fn interpreter() -> Option<OsString> {
    let python = std::env::var_os("PROFFER_PYTHON");
    if python.is_none() {
        proffer_skip::skip!("PROFFER_PYTHON names no Python");
    }
    python
}

/// Runs a test file of the package as team a.
pub(crate) async fn run_tests(python: &OsStr, teams: &Teams, file: &str) -> anyhow::Result<()> {
    let proffer = teams.a.command(&[]).into_std();
    let output = Command::new(python)
        .arg(format!("{PACKAGE}/tests/{file}"))
        .envs(proffer.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .env("PROFFER", proffer.get_program())
        .env("PYTHONPATH", format!("{PACKAGE}/src"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("DATA", &teams.data)
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(2 * DEADLINE, output).await??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_python_package_submits_jobs_and_waits_for_them() -> anyhow::Result<()> {
    require_isolation!();
    let Some(python) = interpreter() else { return Ok(()) };
    let teams = super::start(Cluster::builder("jobs-python")).await?;
    run_tests(&python, &teams, "test_jobs.py").await?;
    teams.stop().await
}
