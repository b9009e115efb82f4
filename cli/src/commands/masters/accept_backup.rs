//! `proffer masters accept-backup`: decides the differences that a restore has left in favour of the backup.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proffer_pages::text::plain;
use proffer_proto::internal::restore::{ACCEPTED_PREFIX, DIFFERENCE};

use crate::commands::{ClusterArgs, OrFail};
use crate::exit::Failure;
use crate::output;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct AcceptArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Held workloads, as `proffer status` names them.
    #[arg(value_name = "NAME", required_unless_present = "all")]
    names: Vec<String>,
    /// Accept the backup for all workloads that are held now.
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

pub(super) async fn run(args: &AcceptArgs) -> Result<(), Failure> {
    let cluster = &args.cluster;
    let published = cluster.operator().get_subjects().await.or_fail(cluster)?;
    let mut held = Vec::from_iter(published.into_iter().map(|published| published.subject));
    held.retain(|subject| subject.kind == DIFFERENCE && (args.all || args.names.contains(&subject.name)));
    if let Some(name) = args
        .names
        .iter()
        .find(|name| held.iter().all(|subject| subject.name != **name))
    {
        return Err(Failure::not_found(format!(
            "`{name}` is not held after a restore; `proffer status` lists the workloads that are"
        )));
    }
    if held.is_empty() {
        eprintln!("no workload is held after a restore");
    }

    let mut namespaces = BTreeSet::new();
    for subject in &held {
        let namespace: String = serde_json::from_str(subject.details())
            .map_err(|_| Failure::rejected("you may not accept the backup; ask an administrator"))?;
        let key = format!("{ACCEPTED_PREFIX}{}", subject.name);
        cluster.state(&namespace).put(key, "").await.or_fail(cluster)?;
        namespaces.insert(namespace);
    }
    for namespace in namespaces {
        wait_for_scheduler(cluster, &namespace).await?;
    }
    for subject in held {
        output::text(&format!("accepted the backup for {}\n", plain(&subject.name)))?;
    }
    Ok(())
}

/// A scheduler deletes each decision once it has applied it.
async fn wait_for_scheduler(cluster: &ClusterArgs, namespace: &str) -> Result<(), Failure> {
    let state = cluster.state(namespace);
    let started = Instant::now();
    while !state.keys(ACCEPTED_PREFIX).await.or_fail(cluster)?.is_empty() {
        if started.elapsed() >= TIMEOUT {
            return Err(Failure::failed(format!(
                "the decision is stored, but the scheduler of `{namespace}` has not applied it; check that it runs"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
