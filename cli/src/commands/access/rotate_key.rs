//! `proffer access rotate-key`.

use super::AccessArgs;
use crate::exit::Failure;
use crate::{credentials, output};

pub(super) async fn run(access: &AccessArgs) -> Result<(), Failure> {
    let masters = &access.cluster.master;
    let token = || masters.credential().ok().flatten().map(|credential| credential.token());
    let before = token();
    let rotated = access.client().rotate_key().await;
    if let (Some(before), Some(after)) = (before, token()) {
        credentials::replace(&before, &after)?;
    }
    let rotated = rotated.map_err(|error| access.cluster.failure(error))?;
    let mut text = format!(
        "the cluster has a new key; agents that got a certificate of it: {}\n",
        rotated.certified
    );
    if rotated.missed > 0 {
        text += &format!(
            "agents that were away and need a new join token: {}; `proffer access status` names them\n",
            rotated.missed
        );
    }
    text += "people and programs that were not connected need `proffer access renew`\nback up the new cluster.key\n";
    Ok(output::text(&text)?)
}
