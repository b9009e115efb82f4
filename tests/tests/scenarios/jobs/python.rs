//! The batch jobs of the Python package.

use anyhow::ensure;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use tokio::process::Command;

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sdk/python");

#[tokio::test]
async fn the_python_package_submits_jobs_and_waits_for_them() -> anyhow::Result<()> {
    require_isolation!();
    let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
        proffer_skip::skip!("PROFFER_PYTHON names no Python");
        return Ok(());
    };
    let teams = super::start(Cluster::builder("jobs-python")).await?;
    let proffer = teams.a.command(&[]).into_std();
    let output = Command::new(python)
        .arg(format!("{PACKAGE}/tests/test_jobs.py"))
        .envs(proffer.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .env("PROFFER", proffer.get_program())
        .env("PYTHONPATH", format!("{PACKAGE}/src"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("DATA", &teams.data)
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(2 * DEADLINE, output).await??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    teams.stop().await
}
