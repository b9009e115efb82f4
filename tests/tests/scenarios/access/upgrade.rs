//! A rolling upgrade of an older cluster to required authentication, while its service serves every request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_identity::Authority;
use proffer_master_core::LEVEL;
use proffer_proto::access::{Grant, Grants, Right};
use proffer_sdk::operator::{AccessClient, OperatorClient};
use proffer_tests::cluster::{AS_RELEASED, upgrade};
use proffer_tests::http::request;
use proffer_tests::proxies::{ProxiedCluster, web};
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use tokio::task::JoinHandle;

use super::agent_token;
use crate::until;

/// Sends requests to the instances in turn until it is stopped.
struct Requests {
    stopped: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    asking: JoinHandle<anyhow::Result<()>>,
}

impl Requests {
    fn start(instances: Vec<String>) -> Self {
        let (stopped, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (is_stopped, count) = (stopped.clone(), answered.clone());
        let asking = tokio::spawn(async move {
            for address in instances.iter().cycle() {
                if is_stopped.load(Ordering::Relaxed) {
                    break;
                }
                let (status, _) = request(address, "GET", "/api/items/1", "").await?;
                ensure!(status == 200, "{address} answers {status}");
                count.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Ok(())
        });
        Self {
            stopped,
            answered,
            asking,
        }
    }

    /// Waits for some more successful requests.
    async fn go_on(&self) -> anyhow::Result<()> {
        let before = self.answered.load(Ordering::Relaxed);
        until("more answers", async || {
            ensure!(!self.asking.is_finished(), "a request was not answered");
            Ok(self.answered.load(Ordering::Relaxed) > before + 10)
        })
        .await
    }

    async fn finish(self) -> anyhow::Result<()> {
        self.stopped.store(true, Ordering::Relaxed);
        self.asking.await?
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_cluster_becomes_closed_while_its_service_answers() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("becomes-closed")
        .as_administrator()
        .masters(3)
        .released();
    let mut front = ProxiedCluster::start(builder.start().await?, &[]).await?;
    let mut spec = web("web", 2)?;
    // The older scheduler does not know the field.
    spec.update.min_ready_seconds = None;
    front.put(&spec).await?;
    let service = front.updated("web").await?;
    let instances = service["instances"].as_array().context("it has instances")?;
    let address = |instance: &serde_json::Value| format!("127.0.0.1:{}", instance["ports"][0]["port"]);
    let requests = Requests::start(instances.iter().map(address).collect());

    // Upgrade the masters one by one, with copies of one key.
    let authority = Authority::generate();
    for index in 0..3 {
        ensure!(front.cluster().group().await?.level == 3, "a master has no key yet");
        let local = front.cluster().local();
        let work = local.master_work_directory(index);
        std::fs::write(work.join("cluster.key"), authority.to_pem())?;
        upgrade(local.master_at(index)).await?;
        front.cluster().caught_up().await?;
        requests.go_on().await?;
    }
    let risen = |group: &proffer_proto::masters::MastersList| group.level == LEVEL;
    front.cluster().wait_for_group("the level to rise", risen).await?;

    // The agent keeps its tasks, and the scheduler gets a token.
    let token = agent_token(&authority);
    let agent = front.cluster().agent(0);
    agent
        .spec_mut()
        .environment
        .push(("PROFFER_CREDENTIAL".to_owned(), token));
    upgrade(agent).await?;
    let masters = front.cluster().masters();
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    ensure!(!access.whoami().await?.closed, "nobody has closed it");
    let all = || vec!["all".to_owned()];
    let grants = Grants {
        rights: vec![Grant {
            right: Right::Run.into(),
            roles: all(),
        }],
        users: vec!["root".to_owned()],
        namespaces: all(),
    };
    let token = access.add("services", grants, None).await?;
    front.upgrade_scheduler(&token).await?;
    requests.go_on().await?;
    // With required authentication, the framework would need a handover.
    let mut operator = OperatorClient::new(masters.clone()).timeout(DEADLINE);
    until("the token to own the framework", async || {
        let frameworks = operator.get_frameworks().await?.frameworks;
        Ok(frameworks
            .iter()
            .any(|own| own.framework_info.principal() == "services"))
    })
    .await?;
    until("everybody to be known", async || {
        let unknown = access.show().await?.unknown;
        Ok(!unknown.iter().any(|caller| caller.connected))
    })
    .await?;
    // The agent connected without a certificate earlier.
    access.close(true).await?;
    let stranger = masters.with_credential(None);
    let refused = OperatorClient::new(stranger).timeout(DEADLINE).get_agents().await;
    ensure!(refused.is_err(), "a stranger is answered: {refused:?}");
    requests.go_on().await?;
    let after = front.updated("web").await?;
    let tasks = |service: &serde_json::Value| {
        let instances = service["instances"].as_array().cloned().unwrap_or_default();
        let ids = instances.iter().map(|instance| instance["task_id"].clone());
        ids.collect::<Vec<_>>()
    };
    ensure!(tasks(&after) == tasks(&service), "an instance was replaced");
    requests.finish().await?;
    front.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compatibility_keeps_a_group_open() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("kept-open")
        .as_administrator()
        .agents(0)
        .master_arg(AS_RELEASED)
        .start()
        .await?;
    let stranger = cluster.masters().with_credential(None);
    OperatorClient::new(stranger).timeout(DEADLINE).get_agents().await?;
    let log = std::fs::read_to_string(cluster.master().log_file())?;
    ensure!(log.contains("is new and open"), "{log}");
    cluster.stop().await
}
