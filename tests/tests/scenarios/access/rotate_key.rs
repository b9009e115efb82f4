//! Key rotation with `proffer access rotate-key`: connected clients continue, and all credentials of the old key become
//! invalid.

use anyhow::{Context as _, ensure};
use proffer_identity::{Authority, Machine, MachineKey, Token};
use proffer_proto::access::{RenewCertificate, StageKey};
use proffer_proto::api::keys_client::KeysClient;
use proffer_proto::v1::TaskState;
use proffer_sdk::Framework;
use proffer_sdk::operator::AccessClient;
use proffer_streaming::scheduler::Outcome;
use proffer_tests::streams::{self, Streams};
use proffer_tests::{Cluster, DEADLINE, TestFramework, credential, require_isolation};
use serde_json::{Value, json};
use tonic::Code;

use super::permissions::{add, administrator_file, with_token};
use super::secrets::put;
use super::{ExtraAgent, agent_token, authority, channel, wait_for_agents};
use crate::services::Services;
use crate::{proffer, proffer_as, shell, succeed, until};

const AGENTS: usize = 20;

/// The agents that `access status` lists as outdated.
async fn outdated(masters: &str) -> anyhow::Result<Vec<Value>> {
    let (status, _) = succeed(masters, &["access", "status", "--output=json"]).await?;
    let status: Value = serde_json::from_str(&status)?;
    let agents = status["outdated"].as_array().context("it is a list")?;
    Ok(agents.iter().map(|agent| agent["id"].clone()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn all_go_on_but_an_agent_that_was_off() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("rotate-key")
        .as_administrator()
        .agents(AGENTS)
        .start()
        .await?;
    wait_for_agents(&mut cluster, AGENTS).await?;
    let (masters, address) = (cluster.masters(), cluster.addresses());
    let (earlier, administrator) = (authority(&mut cluster)?, administrator_file(&mut cluster));
    let earlier_administrator = credential::token(&address).context("the cluster has a key")?;
    put(&address, "all/password", "swordfish").await?;
    let off = cluster.agent_client(AGENTS - 1).await?.get_agent().await?;
    let off = off.agent_info.and_then(|info| info.id).context("it is registered")?;
    cluster.agent(AGENTS - 1).kill();
    wait_for_agents(&mut cluster, AGENTS - 1).await?;

    let token = add(&masters, &administrator, &["web", "--role=*", "--user=root"]).await?;
    let file = cluster.local().directory().join("web.token");
    std::fs::write(&file, &token)?;
    let in_file = format!("@{}", file.display());
    let web = Framework::new("web").build();
    let mut framework = TestFramework::subscribe(with_token(&masters, &in_file)?, web).await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("sleep 1000")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;

    let refused = proffer_as(&address, &token, &["access", "rotate-key"]).await?;
    ensure!(refused.status.code() == Some(5), "{refused:?}");
    let (said, _) = succeed(&address, &["access", "rotate-key"]).await?;
    ensure!(
        said.contains("new certificate: 19") && said.contains("join token: 1"),
        "{said}"
    );
    let present = authority(&mut cluster)?;
    ensure!(present.pin() != earlier.pin());
    wait_for_agents(&mut cluster, AGENTS - 1).await?;
    ensure!(outdated(&address).await? == [off.value.as_str()]);

    // The framework stores the new key in its token file, and keeps its task and its secrets.
    let mut framework = framework.fail_over().await?;
    ensure!(Token::from_setting(&in_file)?.pin == present.pin());
    let known = vec![(task.task_id.clone(), Some(task.agent_id.clone()))];
    framework.calls().reconcile(known).await?;
    let status = framework.wait_for_reconciliation(&task.task_id).await?;
    ensure!(status.state() == TaskState::TaskRunning, "{status:?}");
    let offer = framework.next_offer().await?;
    let line = "test \"$PASSWORD\" = swordfish && echo known";
    let told = shell(line).secret("PASSWORD", "all/password").with_id("told");
    let told = framework.launch(offer, told).await?;
    framework.wait_for(&told, TaskState::TaskFinished).await?;
    // Agents verify scoped tokens with the new key.
    let (output, _) = succeed(&address, &["logs", "told"]).await?;
    ensure!(output == "known\n", "{output}");

    // A token of the old key is rejected, even if its holder trusts the new key.
    let mut stale: Token = earlier_administrator.parse()?;
    stale.pin = present.pin();
    let refused = proffer_as(&address, &stale.to_string(), &["access", "ls"]).await?;
    ensure!(refused.status.code() == Some(5), "{refused:?}");
    let thief = earlier.issue_credential(&Machine::Master { member: 1 });
    let staged = async {
        let mut client = KeysClient::new(channel(&address, &present, &thief).await?);
        anyhow::Ok(client.stage(StageKey::default()).await?)
    };
    ensure!(staged.await.is_err());
    let late = ExtraAgent::start(&mut cluster, "late", &address, &agent_token(&earlier)).await?;
    late.wait_for_log("does not belong to this credential's cluster")
        .await?;
    late.stop().await;

    // Agents still have the old join token in their environment. The one that was offline needs a new one.
    cluster.restart_agent(0).await?;
    let variable = ("PROFFER_CREDENTIAL".to_owned(), agent_token(&present));
    cluster.agent(AGENTS - 1).spec_mut().environment.push(variable);
    cluster.restart_agent(AGENTS - 1).await?;
    let log = cluster.agent(0).log_file();
    until("the agent to register a third time", async || {
        Ok(std::fs::read_to_string(&log)?
            .matches("registered with the master")
            .count()
            >= 3)
    })
    .await?;
    wait_for_agents(&mut cluster, AGENTS).await?;
    ensure!(outdated(&address).await?.is_empty());
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn every_master_has_to_be_there_and_only_machines_hand_out_keys() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("rotate-refused")
        .as_administrator()
        .masters(3)
        .agents(0)
        .start()
        .await?;
    let (present, addresses) = (authority(&mut cluster)?, cluster.addresses());
    let leader = cluster.leader().await?;
    let away = (leader + 1) % 3;
    cluster.local().kill_master(away);
    let refused = proffer(&addresses, &["access", "rotate-key", "--timeout=60"]).await?;
    let said = String::from_utf8_lossy(&refused.stderr);
    let named = format!(
        "the master at {} cannot accept",
        cluster.local().master_addresses()[away]
    );
    ensure!(!refused.status.success() && said.contains(&named), "{said}");
    for index in 0..3 {
        let work = cluster.local().master_work_directory(index);
        ensure!(!work.join("cluster.key.next").exists());
    }
    cluster.local().restart_master(away).await?;

    // Without required authentication, everything else is allowed.
    AccessClient::new(cluster.masters()).timeout(DEADLINE).open().await?;
    let address = cluster.local().master_addresses()[leader].clone();
    let stage = StageKey {
        cluster_key: Some(Authority::generate().to_pem()),
    };
    let plain = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?;
    let refused = KeysClient::new(plain.connect().await?).stage(stage.clone()).await;
    ensure!(refused.is_err());
    let agent = present.issue_credential(&Machine::new_agent(present.pin()));
    let mut agent = KeysClient::new(channel(&address, &present, &agent).await?);
    let refused = agent.stage(stage.clone()).await;
    ensure!(refused.is_err_and(|status| status.code() == Code::PermissionDenied));
    ensure!(
        !cluster
            .local()
            .master_work_directory(leader)
            .join("cluster.key.next")
            .exists()
    );

    // The next key certifies only agents that the leader is waiting for.
    let master = present.issue_credential(&Machine::Master { member: 1 });
    let mut master = KeysClient::new(channel(&address, &present, &master).await?);
    master.stage(stage).await?;
    let public_key = MachineKey::generate().public().to_vec();
    let refused = agent.renew(RenewCertificate { public_key }).await;
    ensure!(refused.is_err_and(|status| status.code() == Code::FailedPrecondition));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_streaming_job_goes_on_with_another_attempt() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let builder = Cluster::builder("rotate-streaming")
        .as_administrator()
        .agent_arg(format!("--writable={}", directory.path().display()));
    let streams = Streams::start(builder.start().await?, 1, 1, &directory.path().join("store")).await?;
    let sql = streams::totals(&streams::generator(None, 1_000), &directory.path().join("out"));
    let spec = json!({ "name": "bids", "sql": sql, "workers": 2, "epoch_ms": 200, "cpus": 0.1, "mem": 256 });
    streams.ask("PUT", "/v1/jobs/bids?new=true", &spec.to_string()).await?;
    let attempt = streams.running_after("bids", 0).await?.attempt;
    let attempt = attempt.context("it runs")?.number;

    succeed(&streams.cluster.addresses(), &["access", "rotate-key"]).await?;
    streams.running_after("bids", attempt).await?;
    streams.ask("POST", "/v1/jobs/bids/drain", "").await?;
    let job = streams.until("bids", "its end", |job| job.outcome.is_some()).await?;
    ensure!(matches!(job.outcome, Some(Outcome::Finished)), "{job:?}");
    streams.end().stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_rotation_restarts_a_service_only_for_the_token_that_it_renews() -> anyhow::Result<()> {
    let builder = Cluster::builder("rotate-services").as_administrator();
    let mut cluster = builder.start().await?;
    let services = Services::start_with(&mut cluster, "services", &["--role", "edge"]).await?;
    let masters = cluster.addresses();
    let json = async |line: &str| -> anyhow::Result<Value> {
        let args: Vec<&str> = line.split(' ').chain(["--output=json"]).collect();
        Ok(serde_json::from_str(&succeed(&masters, &args).await?.0)?)
    };
    let (token, _) = succeed(&masters, &["access", "add", "proxy"]).await?;
    put(&masters, "edge/certificate", "text").await?;
    put(&masters, "edge/token", &token).await?;
    let env = json!({"A": "{{secret.edge/certificate}}", "B": "{{secret.edge/token}}"});
    let spec = json!({"id": "proxy", "command": "true", "instances": 0, "env": env, "on_secret_change": "restart"});
    services
        .ask("PUT", "/v1/services/proxy", &spec.to_string(), 201)
        .await?;
    let before = json("secret ls").await?;

    succeed(&masters, &["access", "rotate-key"]).await?;
    let is_reencrypted = async || {
        Ok(json("secret ls")
            .await
            .is_ok_and(|now| now[0] != before[0] && now[1] != before[1]))
    };
    until("the re-encryption", is_reencrypted).await?;

    // A restart names the first changed secret.
    let versions = async || {
        json("service versions proxy")
            .await
            .map(|versions| versions.to_string())
    };
    let has_restarted = async || Ok(versions().await.is_ok_and(|text| text.contains("secret edge/")));
    until("the restart", has_restarted).await?;
    let text = versions().await?;
    ensure!(
        text.contains("secret edge/token") && !text.contains("secret edge/certificate"),
        "{text}"
    );
    services.stop().await?;
    cluster.stop().await
}
