//! Generated values, init steps that run once, and files from secrets, over the whole life of a service.

use anyhow::ensure;
use proffer_tests::{Cluster, require_isolation};
use serde_json::json;

use super::Services;
use crate::access::secrets::put as put_secret;
use crate::{proffer, succeed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_service_keeps_its_password_with_its_data_and_follows_its_secret() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-generated").role("db").start().await?;
    let mut services = Services::start_with(&mut cluster, "services", &["--role", "db"]).await?;
    let masters = cluster.masters().to_string();
    let run = async |line: &str| -> anyhow::Result<String> {
        let args: Vec<&str> = line.split(' ').collect();
        Ok(succeed(&masters, &args).await?.0)
    };
    put_secret(&masters, "db/tls", "first").await?;
    let spec = json!({
        "id": "web", "mem": "32MiB", "limits": {"mem": "64MiB"},
        "generated": {"password": "password", "tls": "certificate"},
        "env": {"PASSWORD": "{{generated.password}}"},
        "volumes": [{"persistent": {"size": "16MiB"}, "path": "data"}],
        "init": [{"name": "format", "once": "volume", "command": "echo {{generated.password}} >> data/password"}],
        "files": [
            {"path": "conf/tls/key", "secret": "db/tls", "mode": "0640", "on_change": "restart"},
            {"path": "ca.pem", "content": "{{generated.tls}}"},
            {"path": "bin/serve", "content": "#!/bin/sh\nexec sleep 1000\n", "mode": "0755"},
        ],
        "command": "exec bin/serve",
        // Ready only if the step has run exactly once, and with the present password.
        "readiness": {"command": "test \"$(cat data/password)\" = \"$PASSWORD\"", "interval_seconds": 0.1},
        "health": {"command": "grep -q {{generated.password}} data/password", "interval_seconds": 0.1},
        "kill_grace_seconds": 1,
    });
    services.put("web", &spec).await?;
    let first = services.running(1).await?;
    let password = run("service generated web password").await?.trim().to_owned();
    ensure!(password.len() == 32, "{password}");
    ensure!(run("service exec web -- cat data/password").await?.trim() == password);
    ensure!(run("service exec web -- stat -L -c %a conf/tls/key").await? == "640\n");
    let ca = run("service generated web tls").await?;
    ensure!(ca.starts_with("-----BEGIN CERTIFICATE") && run("service exec web -- cat ca.pem").await? == ca);
    let table = run("service generated web").await?;
    ensure!(table.contains("`proffer service generated web tls`"), "{table}");
    let unknown = proffer(&masters, &["service", "generated", "web", "other"]).await?;
    ensure!(unknown.status.code() == Some(4), "{unknown:?}");
    let state = format!("{:?}", cluster.operator().get_state().await?);
    ensure!(state.contains(&first[&0]) && !state.contains(&password), "{state}");
    for list in ["service show web", "service versions web", "tasks --all", "events"] {
        let shown = run(&format!("{list} -o json")).await?;
        ensure!(!shown.contains(&password), "{list}: {shown}");
    }

    // The next scheduler notices a secret that changed while none ran.
    services.process.kill();
    put_secret(&masters, "db/tls", "second").await?;
    services.restart().await?;
    services.running_without(1, &first[&0]).await?;
    ensure!(run("service exec web -- cat conf/tls/key").await? == "second");
    let versions = services.ask("GET", "/v1/services/web/versions", "", 200).await?;
    ensure!(
        versions["version"] == 2 && versions["by"] == "secret db/tls",
        "{versions}"
    );

    // The volume outlives the service, and so does the password.
    run("service stop web").await?;
    until("the service to be removed", async || {
        Ok(services.request("GET", "/v1/services/web", "").await?.0 == 404)
    })
    .await?;
    services.restart().await?;
    services.put("web", &spec).await?;
    services.running(1).await?;
    ensure!(run("service generated web password").await?.trim() == password);
    ensure!(run("service exec web -- cat ca.pem").await? == ca);
    services.stop().await?;
    cluster.stop().await
}
