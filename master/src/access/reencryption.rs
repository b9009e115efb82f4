//! Re-encryption of task secrets after key rotation.
//!
//! The earlier keys stay in `cluster.key.old` until an operator removes that file.
//!
//! Secrets are values in a reserved namespace of the masters' key-value store, encrypted ("sealed") with a key that is
//! derived from the cluster key. A value keeps its nonce, by which schedulers recognize that it has not changed.
//! The exception is a token of this cluster, which names the key.

use std::sync::Arc;
use std::time::Duration;

use proffer_identity::{Authority, Kind, Purpose, Token};
use proffer_master_core::{Answer, Caller};
use proffer_proto::secrets::{NAMESPACE, SEALED};
use proffer_proto::state::{Call, Entry, List, Put, answer, call};

use crate::driver::{Handle, Request};

/// The delay between attempts. An attempt fails while this master is not the leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Re-encrypts the secrets that use an earlier key, until none are left.
pub async fn reencrypt(previous: Vec<Arc<Authority>>, authority: Arc<Authority>, handle: Handle) {
    loop {
        match reencrypt_once(&previous, &authority, &handle).await {
            Some(0) => {
                return tracing::info!(
                    "no secret uses the previous cluster key; only earlier backups need `cluster.key.old`"
                );
            }
            Some(count) => tracing::info!(count, "re-encrypted secrets with the new cluster key"),
            None => {}
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            () = handle.stopped() => return,
        }
    }
}

/// Returns the number of secrets re-encrypted, or `None` if this master is not the leader.
pub(super) async fn reencrypt_once(
    previous: &[Arc<Authority>],
    authority: &Authority,
    handle: &Handle,
) -> Option<usize> {
    let mut count = 0;
    for key in previous {
        count += reencrypt_from(key, authority, handle).await?;
    }
    Some(count)
}

async fn reencrypt_from(previous: &Authority, authority: &Authority, handle: &Handle) -> Option<usize> {
    let (old, new) = (previous.derive(Purpose::Secrets), authority.derive(Purpose::Secrets));
    let mut count = 0;
    for Entry { key, value, version } in list_secrets(handle).await? {
        let value = value.unwrap_or_default();
        let sealed = value.strip_prefix(SEALED)?;
        let plaintext = old.open(&key, sealed);
        let resealed = match plaintext.and_then(|plaintext| renewed_token(&plaintext, previous, authority)) {
            Some(token) => Some(new.seal_deterministically(&key, token.as_bytes())),
            None => new.reseal(&old, &key, sealed),
        };
        let Some(sealed) = resealed else {
            continue;
        };
        let value = [SEALED, &sealed].concat().into();
        let put = Put {
            key,
            value,
            // Guards against a concurrent update.
            expected_version: Some(version),
        };
        call_store(handle, call::Body::Put(put)).await?;
        count += 1;
    }
    Some(count)
}

/// Returns the token for the new key, if the secret is a principal's token for the previous one. Only its pin changes.
fn renewed_token(secret: &[u8], previous: &Authority, authority: &Authority) -> Option<String> {
    let mut token: Token = str::from_utf8(secret).ok()?.trim().parse().ok()?;
    if token.kind != Kind::Principal || token.pin != previous.pin() {
        return None;
    }
    token.pin = authority.pin();
    Some(token.to_string())
}

/// Lists all stored secrets, page by page.
async fn list_secrets(handle: &Handle) -> Option<Vec<Entry>> {
    let mut entries: Vec<Entry> = Vec::new();
    loop {
        let list = List {
            after: entries.last().map(|entry| entry.key.clone()),
            ..List::default()
        };
        let answer::Body::Listed(listed) = call_store(handle, call::Body::List(list)).await? else {
            return None;
        };
        entries.extend(listed.entries);
        if !listed.more {
            return Some(entries);
        }
    }
}

async fn call_store(handle: &Handle, body: call::Body) -> Option<answer::Body> {
    let request = |reply| Request::State {
        caller: Caller::Administrator,
        call: Box::new(Call {
            namespace: NAMESPACE.to_owned(),
            body: Some(body),
        }),
        reply,
    };
    match handle.call(request).await.ok()? {
        Answer::State(answer) => answer.body,
        _ => None,
    }
}
