//! Encryption of task secrets with the cluster key: encrypted when stored, and decrypted for the agent that launches a
//! task.
//!
//! "Sealed" means encrypted. The core is the master's state machine; it never sees the plaintext of a secret.

use std::sync::Arc;

use proffer_identity::{Authority, Purpose};
use proffer_master_core::Master;
use proffer_proto::internal::link::master_message::Body;
use proffer_proto::internal::link::{Launch, MasterMessage};
use proffer_proto::internal::restore::LABEL_KEY;
use proffer_proto::internal::secret_template;
use proffer_proto::secrets::{NAMESPACE, SEALED, in_executor, in_task};
use proffer_proto::state::{Call, call};
use proffer_proto::v1::Secret;

/// Encrypts the value of a write to the secrets namespace. The core rejects unencrypted values there. A value that is
/// stored again keeps its nonce, so that it restarts no service. Also fills in a scheduler's [`LABEL_KEY`].
pub fn seal(authority: Option<&Authority>, call: &mut Call) {
    if call.namespace == NAMESPACE
        && let Some(call::Body::Put(put)) = &mut call.body
        && let Some(authority) = authority
    {
        let sealed = authority
            .derive(Purpose::Secrets)
            .seal_deterministically(&put.key, &put.value);
        put.value = [SEALED, &sealed[..]].concat().into();
    } else if let Some(call::Body::Put(put)) = &mut call.body
        && put.key == LABEL_KEY
        && let Some(authority) = authority
    {
        let key = authority.derive(Purpose::Secrets).for_labels(&call.namespace);
        put.value = key.to_vec().into();
    }
}

/// Resolves the secret references in a launch. The agent rejects a task with an unresolved reference.
pub fn resolve_references(authorities: &[Arc<Authority>], master: &Master, message: &mut MasterMessage) {
    let Some(Body::Launch(launch)) = &mut message.body else {
        return;
    };
    let read = |name: &str| {
        let value = authorities.iter().find_map(|authority| {
            let sealed = master.secret(name)?.strip_prefix(SEALED)?;
            authority.derive(Purpose::Secrets).open(name, sealed)
        });
        if value.is_none() {
            tracing::warn!(name, "failed to read a secret that a task references");
        }
        value
    };
    for_each_secret(launch, &mut |secret| secret_template::resolve(secret, read));
}

fn for_each_secret(launch: &mut Launch, visit: &mut dyn FnMut(&mut Secret)) {
    if let Some(executor) = launch.executor.as_deref_mut() {
        in_executor(executor, visit);
    }
    launch.tasks.iter_mut().for_each(|task| in_task(task, visit));
}
