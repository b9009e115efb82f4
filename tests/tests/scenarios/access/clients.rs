//! Authentication of third-party clients: HTTP frameworks and curl.

use anyhow::{Context as _, ensure};
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_sdk::operator::AccessClient;
use proffer_tests::cluster::built;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use tokio::process::Command;

use super::permissions::{add, administrator_file, as_administrator, raw};
use super::wait_for_agents;
use crate::proffer_as;

const FRAMEWORK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/python/run.py");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_framework_over_http_shows_its_token_as_bearer_or_as_a_password() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("http-token").as_administrator().start().await?;
    wait_for_agents(&mut cluster, 1).await?;
    let administrator = administrator_file(&mut cluster);
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let token = add(&masters, &administrator, &["python", "--role=*"]).await?;
    access.close(true).await?;
    let master = cluster.local().master_address().to_owned();
    for (address, variable, code) in [
        (master.clone(), "", 1),
        (master.clone(), &*token, 0),
        (format!("python:{token}@{master}"), "", 0),
    ] {
        let mut command = Command::new("python3");
        command.args([FRAMEWORK, &*address, "true"]);
        match variable {
            "" => command.env_remove("PROFFER_CREDENTIAL"),
            token => command.env("PROFFER_CREDENTIAL", token),
        };
        let output = match tokio::time::timeout(DEADLINE, command.output()).await? {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                proffer_skip::skip!("python3 is not installed");
                break;
            }
            output => output?,
        };
        ensure!(output.status.code() == Some(code), "{output:?}");
    }
    access.open().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn curl_reads_the_state_over_tls_with_a_token() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("curl").as_administrator().agents(0).start().await?;
    let administrator = administrator_file(&mut cluster);
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    access.close(true).await?;
    let printed = proffer_as(&masters.to_string(), &administrator, &["access", "ca"]).await?;
    ensure!(printed.status.success(), "{printed:?}");
    let file = cluster.local().directory().join("ca.pem");
    std::fs::write(&file, printed.stdout)?;
    let port = cluster
        .local()
        .master_address()
        .rsplit_once(':')
        .context("a port")?
        .1
        .to_owned();
    let token = std::fs::read_to_string(administrator.trim_start_matches('@'))?;
    let url = format!("https://localhost:{port}/state");
    let curl = |header: String| {
        let mut command = Command::new("curl");
        let command = command
            .arg("--silent")
            .arg("--cacert")
            .arg(&file)
            .args(["--header", &header, &url]);
        command.output()
    };
    match curl(format!("Authorization: Bearer {}", token.trim())).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            proffer_skip::skip!("curl is not installed");
        }
        answered => {
            let state = String::from_utf8(answered?.stdout)?;
            ensure!(state.contains("\"cluster\""), "{state}");
            let advice = String::from_utf8(curl("Accept: */*".to_owned()).await?.stdout)?;
            ensure!(advice.contains("this call needs a credential"), "{advice}");
        }
    }
    access.open().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn without_tls_callers_on_the_same_host_need_a_token_at_followers_too() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("plain")
        .as_administrator()
        .masters(3)
        .agents(0)
        .start()
        .await?;
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    access.close(true).await?;
    let token = std::fs::read_to_string(administrator_file(&mut cluster).trim_start_matches('@'))?;
    let get = |path: &str, header: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{header}connection: close\r\n\r\n")
    };
    let bearer = format!("authorization: Bearer {}\r\n", token.trim());
    for address in masters.addresses() {
        let answer = raw(address, &get("/state", &bearer)).await?;
        ensure!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        let answer = raw(address, &get("/state", "")).await?;
        ensure!(answer.starts_with("HTTP/1.1 401 "), "{answer}");
    }
    access.open().await?;
    cluster.stop().await?;

    let directory = tempfile::tempdir()?;
    let mut master = LocalProcess::start(ProcessSpec {
        name: "no-plain".to_owned(),
        program: built("proffer-under-test")?,
        args: vec![
            "master".to_owned(),
            "--listen=127.0.0.1:0".to_owned(),
            "--plain=no".to_owned(),
            format!("--work-dir={}", directory.path().join("work").display()),
        ],
        environment: Vec::new(),
        directory: directory.path().to_owned(),
    })?;
    let address = master.address(DEADLINE).await?;
    let health = raw(&address, &get("/health", "")).await?;
    ensure!(health.starts_with("HTTP/1.1 200 "), "{health}");
    let advice = raw(&address, &get("/state", "")).await?;
    ensure!(
        advice.starts_with("HTTP/1.1 403 ") && advice.contains("requires TLS"),
        "{advice}"
    );
    Ok(())
}
