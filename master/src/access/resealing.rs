//! After the key of the cluster was replaced, the secrets of tasks are encrypted anew.
//!
//! The earlier key is in the file `cluster.key.old`, beside the new one, until a person removes it.

use std::sync::Arc;
use std::time::Duration;

use proffer_identity::{Authority, Purpose};
use proffer_master_core::{Answer, Caller};
use proffer_proto::secrets::{NAMESPACE, SEALED};
use proffer_proto::state::{Call, Entry, List, Put, answer, call};
use tokio::sync::oneshot;

use crate::driver::{Handle, Request};

/// How often it is tried: this master may not lead, or not yet.
const EVERY: Duration = Duration::from_secs(2);

/// Encrypts secrets anew that only the earlier key reads, until there are none.
pub async fn reseal(earlier: Arc<Authority>, authority: Arc<Authority>, handle: Handle) {
    loop {
        match attempt(&earlier, &authority, &handle).await {
            Some(0) => {
                return tracing::info!("no secret needs the earlier key of the cluster: remove `cluster.key.old`");
            }
            Some(count) => tracing::info!(count, "secrets are encrypted with the new key of the cluster"),
            None => {}
        }
        tokio::select! {
            () = tokio::time::sleep(EVERY) => {}
            () = handle.stopped() => return,
        }
    }
}

/// How many were written; none where this master does not lead.
pub(super) async fn attempt(earlier: &Authority, authority: &Authority, handle: &Handle) -> Option<usize> {
    let (old, new) = (earlier.derive(Purpose::Secrets), authority.derive(Purpose::Secrets));
    let mut count = 0;
    for Entry { key, value, version } in all(handle).await? {
        let value = value.unwrap_or_default();
        let sealed = value.strip_prefix(SEALED)?;
        let Some(secret) = old.open(&key, sealed) else { continue };
        let value = [SEALED, &new.seal(&key, &secret)].concat().into();
        let put = Put {
            key,
            value,
            // Somebody may change it meanwhile.
            expected_version: Some(version),
        };
        ask(handle, call::Body::Put(put)).await?;
        count += 1;
    }
    Some(count)
}

/// What is kept, page by page.
async fn all(handle: &Handle) -> Option<Vec<Entry>> {
    let mut entries: Vec<Entry> = Vec::new();
    loop {
        let list = List {
            after: entries.last().map(|entry| entry.key.clone()),
            ..List::default()
        };
        let answer::Body::Listed(listed) = ask(handle, call::Body::List(list)).await? else {
            return None;
        };
        entries.extend(listed.entries);
        if !listed.more {
            return Some(entries);
        }
    }
}

async fn ask(handle: &Handle, body: call::Body) -> Option<answer::Body> {
    let (reply, answered) = oneshot::channel();
    let request = Request::State {
        caller: Caller::Administrator,
        call: Box::new(Call {
            namespace: NAMESPACE.to_owned(),
            body: Some(body),
        }),
        reply,
    };
    handle.send(request).await.ok()?;
    match answered.await.ok()? {
        Answer::State(answer) => answer.body,
        _ => None,
    }
}
