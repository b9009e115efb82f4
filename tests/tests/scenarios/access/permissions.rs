//! Permissions of principals, and the rejection of unauthenticated callers.

use anyhow::{Context as _, ensure};
use proffer_proto::access::Grants;
use proffer_proto::v1::TaskState;
use proffer_sdk::operator::{AccessClient, OperatorClient};
use proffer_sdk::{Credential, Framework, Masters};
use proffer_tests::{Cluster, DEADLINE, TestFramework, require_isolation};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::shell;

/// The masters, with the administrator's token.
pub(super) fn as_administrator(cluster: &mut Cluster) -> anyhow::Result<Masters> {
    let file = cluster.local().master_work_directory(0).join("admin");
    let credential = Credential::read(&std::fs::read_to_string(file)?)?;
    Ok(cluster.masters().with_credential(Some(credential)))
}

pub(super) fn with_token(masters: &Masters, token: &str) -> anyhow::Result<Masters> {
    Ok(masters.clone().with_credential(Some(Credential::read(token)?)))
}

/// Adds a principal with `proffer access add`, and returns its token.
pub(super) async fn add(masters: &Masters, administrator: &str, args: &[&str]) -> anyhow::Result<String> {
    let all = [&["access", "add"], args].concat();
    let output = crate::proffer_as(&masters.to_string(), administrator, &all).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

pub(super) fn administrator_file(cluster: &mut Cluster) -> String {
    let file = cluster.local().master_work_directory(0).join("admin");
    format!("@{}", file.display())
}

/// Sends a raw HTTP request, and returns the whole response.
pub(super) async fn raw(address: &str, request: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    // The announced 16 MiB body is never sent, so the connection may stay open. Stop reading after the JSON body.
    while !answer.ends_with(b"}") {
        let count = tokio::time::timeout(DEADLINE, stream.read(&mut chunk)).await??;
        ensure!(count > 0 || !answer.is_empty(), "no answer");
        if count == 0 {
            break;
        }
        answer.extend_from_slice(&chunk[..count]);
    }
    Ok(String::from_utf8(answer)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cluster_serves_whoever_has_a_credential() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("closed").as_administrator().start().await?;
    super::wait_for_agents(&mut cluster, 1).await?;
    let administrator = administrator_file(&mut cluster);
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let token = add(&masters, &administrator, &["services", "--role=web", "--user=nobody"]).await?;

    access.close(true).await?;
    let plain = cluster.masters().with_credential(None);
    let refused = OperatorClient::new(plain.clone()).timeout(DEADLINE).get_agents().await;
    let refused = refused.err().context("it is answered")?.to_string();
    ensure!(refused.contains("this call needs a credential"), "{refused}");

    // Authentication cannot be required while an unauthenticated framework is connected.
    access.open().await?;
    let stranger = TestFramework::subscribe(plain.clone(), Framework::new("stranger").build()).await?;
    let refused = access.close(false).await.err().context("it is closed")?.to_string();
    ensure!(refused.contains("framework stranger"), "{refused}");
    drop(stranger);
    access.close(true).await?;

    let own = with_token(&masters, &token)?;
    let info = Framework::new("web").user("").role("web").build();
    let mut framework = TestFramework::subscribe(own.clone(), info).await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("sleep 1000")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let known = OperatorClient::new(own.clone())
        .timeout(DEADLINE)
        .get_frameworks()
        .await?
        .frameworks;
    ensure!(
        known.len() == 1 && known[0].framework_info.principal() == "services",
        "{known:?}"
    );

    let refused = OperatorClient::new(plain).timeout(DEADLINE).get_agents().await;
    let refused = refused.err().context("it is answered")?.to_string();
    ensure!(refused.contains("this call needs a credential"), "{refused}");

    // A removed principal loses its stream at once, but its tasks keep running.
    access.remove("services").await?;
    let ended = framework.wait_for_error().await;
    ensure!(ended.is_err(), "the stream goes on: {ended:?}");
    let refused = OperatorClient::new(own).timeout(DEADLINE).get_agents().await;
    let refused = refused.err().context("it is answered")?.to_string();
    ensure!(refused.contains("this credential is not accepted"), "{refused}");
    let tasks = OperatorClient::new(masters).timeout(DEADLINE).get_tasks().await?.tasks;
    ensure!(
        tasks.len() == 1 && tasks[0].state() == TaskState::TaskRunning,
        "{tasks:?}"
    );
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_learn_nothing_of_a_closed_cluster() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("discreet")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let address = cluster.local().master_address().to_owned();
    let cluster_id = cluster.group().await?.cluster_id;
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let token = access.add("anna", Grants::default(), None).await?;
    let revoked = access.add("bert", Grants::default(), None).await?;
    access.remove("bert").await?;
    access.close(true).await?;

    let get = |path: &str, header: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{header}connection: close\r\n\r\n")
    };
    let advice = raw(&address, &get("/state", "")).await?;
    ensure!(
        advice.starts_with("HTTP/1.1 401 ") && advice.contains("this call needs a credential"),
        "{advice}"
    );
    let mut damaged = token.clone();
    damaged.pop();
    let mut answers = Vec::new();
    for wrong in [&*revoked, &*damaged, "pfr_", "secret"] {
        let answer = raw(&address, &get("/state", &format!("authorization: Bearer {wrong}\r\n"))).await?;
        let without_date: Vec<&str> = answer
            .lines()
            .filter(|line| !line.to_lowercase().starts_with("date:"))
            .collect();
        answers.push(without_date.join("\n"));
    }
    ensure!(answers[0].contains("this credential is not accepted"), "{answers:?}");
    ensure!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");

    // The body of 16 MiB is never sent.
    let large = "POST /api/v1 HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: 16777216\r\n\r\n";
    let mut all = vec![advice, raw(&address, large).await?];
    ensure!(all[1].starts_with("HTTP/1.1 401 "), "{}", all[1]);
    for path in [
        "/health",
        "/readyz",
        "/version",
        "/metrics",
        "/redirect",
        "/openapi.json",
        "/nothing",
    ] {
        all.push(raw(&address, &get(path, "")).await?);
    }
    for answer in &all {
        let tells = [&*cluster_id, &*address, env!("CARGO_PKG_VERSION"), "leader"];
        ensure!(!tells.iter().any(|told| answer.contains(told)), "{answer}");
    }
    ensure!(all[2].starts_with("HTTP/1.1 200 "), "{}", all[2]);
    cluster.stop().await
}
