//! `proffer access rotate-key`: replaces the cluster key.

use proffer_sdk::CallError;

use crate::commands::{ClusterArgs, OrFail};
use crate::exit::Failure;
use crate::{credentials, output, suggestion};

pub(super) async fn run(cluster: &ClusterArgs) -> Result<(), Failure> {
    let masters = &cluster.master;
    let token = || masters.credential().ok().flatten().map(|credential| credential.token());
    let old = token();
    let pin = cluster.access().whoami().await.or_fail(cluster)?.pin;
    let rotated = match cluster.access().rotate_key().await {
        Ok(rotated) => Ok(rotated),
        Err(error @ CallError::Rejected(_)) => Err(cluster.failure(error)),
        Err(error) => Err(interrupted_failure(cluster, pin, &error).await),
    };
    if let (Some(old), Some(new)) = (old, token()) {
        credentials::replace(&old, &new)?;
    }
    let rotated = rotated?;
    let mut text = format!(
        "the cluster has a new key; agents with a new certificate: {}\n",
        rotated.certified
    );
    if rotated.missed > 0 {
        text += &format!(
            "disconnected agents that need a new join token: {}; `proffer access status` lists them\n",
            rotated.missed
        );
    }
    text += "users and programs that were not connected need `proffer access renew NAME`\n`proffer status` names \
         the schedulers that could not store their new token\nback up the new cluster.key\n";
    Ok(output::text(&suggestion::text(&text))?)
}

/// Builds the error for a rotation that got no response. To find out whether the rotation took effect, it compares the
/// fingerprint (`pin`) of the masters' current key with `old_pin`.
async fn interrupted_failure(cluster: &ClusterArgs, old_pin: Option<String>, error: &CallError) -> Failure {
    let outcome = match cluster.access().whoami().await {
        Ok(identity) if identity.pin == old_pin => {
            "The key has not changed at the master that answers now. When all masters are back, run the command again"
        }
        Ok(_) => {
            "The cluster has a new key: back up the new cluster.key. `proffer access status` lists the agents \
             that need a new join token"
        }
        Err(_) => {
            "It is not known whether the key has changed, because no master answers. It has changed if a master's \
             cluster.key differs from your copy"
        }
    };
    let message = format!("the key rotation was interrupted ({error}). {outcome}");
    Failure::unreachable(message)
}
