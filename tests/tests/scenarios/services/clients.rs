//! Programs that deploy services: the Python package, and a client generated from the OpenAPI description.

use anyhow::ensure;
use proffer_tests::{Cluster, Teams, require_isolation};
use tokio::process::Command;

const GENERATED_CLIENT_TEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi/deploy.py");

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn the_python_package_applies_services_and_waits_for_them() -> anyhow::Result<()> {
    require_isolation!();
    let Some(python) = crate::jobs::python::interpreter() else {
        return Ok(());
    };
    let mut teams = Teams::start(Cluster::builder("services-python")).await?;
    teams.start_services().await?;
    crate::jobs::python::run_tests(&python, &teams, "test_services.py").await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_generated_client_drives_a_deployment() -> anyhow::Result<()> {
    require_isolation!();
    let Some(python) = crate::jobs::python::interpreter() else {
        return Ok(());
    };
    let mut teams = Teams::start(Cluster::builder("generated-client")).await?;
    teams.start_services().await?;
    teams.start_jobs().await?;
    teams.start_streaming().await?;
    let (_, description) = teams.a.http("GET", &teams.master, "/openapi.json", "").await?;
    teams.file("openapi.json", &description)?;
    teams.file("generator.yaml", "post_hooks: []")?;
    let run = async |args: &[&str]| {
        let mut command = Command::new(&python);
        command
            .args(args)
            .current_dir(&teams.data)
            .env("PYTHONPATH", &teams.data);
        let output = command
            .env("TOKEN", teams.a.token().unwrap_or_default())
            .output()
            .await?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{text}");
        Ok(text)
    };
    let generate = "-m openapi_python_client generate --path=openapi.json --config=generator.yaml --meta=none \
                    --output-path=generated";
    let report = run(&Vec::from_iter(generate.split(' '))).await?;
    let skipped = ["/schedulers/", "/Services.", "/Jobs.", "/Streaming."];
    ensure!(!skipped.iter().any(|part| report.contains(part)), "{report}");
    run(&[GENERATED_CLIENT_TEST, &teams.master]).await?;
    teams.stop().await
}
