//! Masters share the cluster key, and receive it when they join.

use std::time::SystemTime;

use anyhow::ensure;
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_identity::{Authority, JoinToken, Kind};
use proffer_proto::masters::MastersList;
use proffer_tests::cluster::{built, free_port};
use proffer_tests::{Cluster, DEADLINE, require_isolation};

use super::{authority, runs_a_task, wait_for_agents};
use crate::until;

/// Starts a joining master with this credential in its environment.
fn newcomer(cluster: &mut Cluster, name: &str, token: &str) -> anyhow::Result<LocalProcess> {
    let directory = cluster.local().directory().join(name);
    let masters = cluster.masters();
    Ok(LocalProcess::start(ProcessSpec {
        name: name.to_owned(),
        program: built("proffer-under-test")?,
        args: vec![
            "master".to_owned(),
            format!("--listen={}", proffer_tests::cluster::reserved_address()?),
            format!("--work-dir={}", directory.join("work").display()),
            format!("--join={masters}"),
        ],
        environment: vec![("PROFFER_CREDENTIAL".to_owned(), token.to_owned())],
        directory,
    })?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_joins_once_with_a_token_and_agents_follow_it() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("master-token").as_administrator().start().await?;
    let authority = authority(&mut cluster)?;
    let token = JoinToken::new(Kind::Master, None, Some(1)).sign(&authority).to_string();
    let mut second = newcomer(&mut cluster, "second", &token)?;
    let address = second.address(DEADLINE).await?;
    let joined = |group: &MastersList| group.masters.len() == 2;
    cluster.wait_for_group("a learner", joined).await?;
    let key = cluster.local().directory().join("second/work/cluster.key");
    ensure!(std::fs::read_to_string(key)? == authority.to_pem());

    // The token hands out the cluster key, so it is single-use.
    let mut third = newcomer(&mut cluster, "third", &token)?;
    let status = third.wait(DEADLINE).await;
    ensure!(status.is_some_and(|status| !status.success()), "{status:?}");
    ensure!(
        third.log_tail().contains("this join token is used up or revoked"),
        "{}",
        third.log_tail()
    );

    // The agent trusts both masters through the same certificate authority.
    let masters = cluster.masters().to_string();
    crate::masters::command(&masters, &["add", &address]).await?;
    crate::masters::command(&masters, &["transfer", &address]).await?;
    wait_for_agents(&mut cluster, 1).await?;
    runs_a_task(&mut cluster, "master-token").await?;
    drop((second, third));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn masters_form_a_group_only_with_the_same_key() -> anyhow::Result<()> {
    let directory = std::path::PathBuf::from(format!("/var/tmp/proffer-test-{}-keys", std::process::id()));
    let ports = [free_port()?, free_port()?, free_port()?];
    let peers = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let key = Authority::generate().to_pem();
    let keys = [Some(key.clone()), Some(Authority::generate().to_pem()), None];
    let mut masters = Vec::new();
    for (index, (port, own)) in ports.iter().zip(keys).enumerate() {
        let directory = directory.join(format!("master-{index}"));
        std::fs::create_dir_all(directory.join("work"))?;
        if let Some(own) = own {
            std::fs::write(directory.join("work/cluster.key"), own)?;
        }
        masters.push(LocalProcess::start(ProcessSpec {
            name: format!("master-{index}"),
            program: built("proffer-under-test")?,
            args: vec![
                "master".to_owned(),
                format!("--listen=127.0.0.1:{port}"),
                format!("--work-dir={}", directory.join("work").display()),
                format!("--peers={peers}"),
            ],
            environment: Vec::new(),
            directory,
        })?);
    }
    let says = async |master: &LocalProcess, text: &str| {
        until(&format!("{text:?}"), async || {
            Ok(std::fs::read_to_string(master.log_file())?.contains(text))
        })
        .await
    };
    says(&masters[0], "has a different `cluster.key` from this one").await?;
    let status = masters[2].wait(DEADLINE).await;
    let said = masters[2].log_tail();
    ensure!(
        status.is_some_and(|status| !status.success())
            && said.contains("cluster.key is missing")
            && said.contains("`(umask 077; proffer access key > cluster.key)`"),
        "{status:?}: {said}"
    );

    for (index, master) in masters.iter_mut().enumerate() {
        master.kill();
        std::fs::write(directory.join(format!("master-{index}/work/cluster.key")), &key)?;
        master.restart()?;
    }
    let first = format!("127.0.0.1:{}", ports[0]);
    until("the group", async || {
        let group = proffer_tests::cluster::group_at(&first).await;
        Ok(group.is_ok_and(|group| group.masters.len() == 3 && group.leader.is_some()))
    })
    .await?;
    drop(masters);
    std::fs::remove_dir_all(directory)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_can_be_made_before_there_is_a_master() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("cluster.key");
    let (key, _) = crate::succeed("127.0.0.1:1", &["access", "key"]).await?;
    std::fs::write(&path, &key)?;
    let args = [
        "access",
        "join",
        "--key",
        &path.display().to_string(),
        "--ttl=none",
        "--output=json",
    ];
    let (rows, _) = crate::succeed("blue:5050", &args).await?;
    let rows: serde_json::Value = serde_json::from_str(&rows)?;
    let token: proffer_identity::Token = rows[0]["token"].as_str().unwrap_or_default().parse()?;
    ensure!(rows[0]["ends"].is_null() && rows[0]["uses"].is_null(), "{rows}");

    // A master that starts with this key accepts the token.
    let server = proffer_master::Server::start(proffer_master::Config::in_directory(directory.path())).await?;
    let authority = Authority::from_pem(&std::fs::read_to_string(&path)?)?;
    ensure!(authority.to_pem() == key);
    ensure!(JoinToken::check(&token, &authority, Kind::Agent, SystemTime::now()).is_ok());
    let text = token.to_string();
    let dial = proffer_master::peers::Dial::default().over_tls(proffer_identity::client::settings(token.pin, None));
    let mut client = dial
        .connect_to_join(&server.address().to_string())
        .await
        .map_err(anyhow::Error::msg)?;
    let request = proffer_proto::access::JoinRequest {
        token: text,
        public_key: Some(proffer_identity::MachineKey::generate().public().to_vec()),
    };
    ensure!(client.join(request).await?.into_inner().certificates.len() == 2);
    server.stop().await
}
