//! `proffer access rotate-key`: replaces the cluster key.

use proffer_sdk::CallError;

use super::AccessArgs;
use crate::exit::{Failure, FailureKind};
use crate::{credentials, output, suggestion};

pub(super) async fn run(access: &AccessArgs) -> Result<(), Failure> {
    let masters = &access.cluster.master;
    let token = || masters.credential().ok().flatten().map(|credential| credential.token());
    let before = token();
    let me = access.client().whoami().await;
    let pin = me.map_err(|error| access.cluster.failure(error))?.pin;
    let rotated = match access.client().rotate_key().await {
        Ok(rotated) => Ok(rotated),
        Err(error @ CallError::Rejected(_)) => Err(access.cluster.failure(error)),
        Err(error) => Err(interrupted(access, pin, &error).await),
    };
    if let (Some(before), Some(after)) = (before, token()) {
        credentials::replace(&before, &after)?;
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
    text += "users and programs that were not connected need `proffer access renew NAME`\nback up the new \
         cluster.key\n";
    Ok(output::text(&suggestion::text(&text))?)
}

/// Builds the failure for a rotation that got no response, by checking which key the masters use now.
async fn interrupted(access: &AccessArgs, before: Option<String>, error: &CallError) -> Failure {
    let outcome = match access.client().whoami().await {
        Ok(me) if me.pin == before => {
            "The key has not changed at the master that answers now. When all masters are back, run the command again"
        }
        Ok(_) => {
            "The cluster has a new key: back up the new cluster.key. `proffer access status` lists the agents \
             that need a new join token"
        }
        Err(_) => {
            "It is not known whether the key has changed, because no master answers. It has if the cluster.key of a master differs \
             from your copy"
        }
    };
    let message = format!("the key rotation was interrupted ({error}). {outcome}");
    Failure::new(FailureKind::Unreachable, message)
}
