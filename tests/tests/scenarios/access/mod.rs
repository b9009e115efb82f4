//! Scenarios for authentication, authorization and cluster membership.

mod agent_identity;
mod agents;
mod certificate_scope;
mod clients;
mod control_tls;
mod joining;
mod leaderless;
mod masters;
mod new_key;
mod permissions;
mod revocation;
mod rotate_key;
mod schedulers;
pub(crate) mod secrets;
mod sessions;
mod unauthenticated;
mod upgrade;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_identity::{Authority, Credential, JoinToken, Kind, client};
use proffer_master::peers::Dial;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, DEADLINE, cluster};
use rustix::process::Signal;
use tonic::transport::{Channel, Endpoint};

use crate::{shell, until};

/// The certificate authority of a running cluster.
fn authority(cluster: &mut Cluster) -> anyhow::Result<Authority> {
    let path = cluster.local().master_work_directory(0).join("cluster.key");
    Ok(Authority::from_pem(&std::fs::read_to_string(path)?)?)
}

/// A reusable agent join token that is valid for an hour.
fn agent_token(authority: &Authority) -> String {
    let ends = SystemTime::now() + Duration::from_secs(3600);
    JoinToken::new(Kind::Agent, Some(ends), None)
        .sign(authority)
        .to_string()
}

/// An additional agent that the cluster harness does not manage.
struct ExtraAgent {
    process: LocalProcess,
    work: PathBuf,
}

impl ExtraAgent {
    /// Starts an agent with this credential in its environment. It listens even if no master admits it.
    async fn start(cluster: &mut Cluster, name: &str, masters: &str, credential: &str) -> anyhow::Result<Self> {
        let mut extra = Self::spawn(cluster, name, masters, credential)?;
        extra.process.address(DEADLINE).await?;
        Ok(extra)
    }

    fn spawn(cluster: &mut Cluster, name: &str, masters: &str, credential: &str) -> anyhow::Result<Self> {
        let directory = cluster.local().directory().join(name);
        let work = directory.join("work");
        let port = cluster::free_port()?;
        let args = vec![
            "agent".to_owned(),
            format!("--master={masters}"),
            "--listen=127.0.0.1:0".to_owned(),
            format!("--work-dir={}", work.display()),
            format!("--runtime-dir={}", directory.join("run").display()),
            format!("--cgroup-root={}-{name}", cluster.local().cgroup_prefix()),
            format!("--resources=cpus:1;mem:256;disk:256;ports:[{port}-{port}]"),
            "--allow-root-tasks".to_owned(),
        ];
        let process = LocalProcess::start(ProcessSpec {
            name: name.to_owned(),
            program: cluster::built("proffer-under-test")?,
            args,
            environment: vec![("PROFFER_CREDENTIAL".to_owned(), credential.to_owned())],
            directory,
        })?;
        Ok(Self { process, work })
    }

    /// Stops it gracefully, so that it cleans up.
    async fn stop(mut self) {
        self.process.signal(Signal::USR1);
        self.process.wait(DEADLINE).await;
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.process.log_file()).unwrap_or_default()).into_owned()
    }

    /// Waits until its log has this text.
    async fn wait_for_log(&self, text: &str) -> anyhow::Result<()> {
        let said = until(&format!("{text:?} in the agent's log"), async || {
            Ok(self.log().contains(text))
        })
        .await;
        said.with_context(|| self.log())
    }

    fn certificate(&self) -> PathBuf {
        self.work.join("certificate")
    }
}

/// The number of active agents.
async fn active_agents(cluster: &mut Cluster) -> anyhow::Result<usize> {
    let agents = cluster.operator().get_agents().await?;
    Ok(agents.agents.iter().filter(|agent| agent.active).count())
}

async fn wait_for_agents(cluster: &mut Cluster, count: usize) -> anyhow::Result<()> {
    until(&format!("{count} agents"), async || {
        Ok(active_agents(cluster).await? == count)
    })
    .await
}

/// Runs one task to completion.
async fn runs_a_task(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    let mut framework = cluster.framework(name).await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("true")).await?;
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    Ok(())
}

/// Opens a TLS connection with a machine certificate.
async fn channel(address: &str, authority: &Authority, credential: &Credential) -> anyhow::Result<Channel> {
    let dial = Dial::default().over_tls(client::settings(authority.pin(), Some(credential)));
    let to = address.to_owned();
    let connector = tower::service_fn(move |_| {
        let (dial, to) = (dial.clone(), to.clone());
        async move { dial.open(&to).await.map_err(std::io::Error::other) }
    });
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint.connect_with_connector(connector).await?)
}

fn copy_all(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_all(&entry.path(), &target)?;
        } else if entry.file_type()?.is_file() {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
