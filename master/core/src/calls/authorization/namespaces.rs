//! Authorization of calls to the *framework state*, the key-value store that the masters keep for schedulers. Access is
//! granted by namespace.

use proffer_proto::access::Right;
use proffer_proto::permissions::shell_word;
use proffer_proto::secrets::NAMESPACE;
use proffer_proto::state::call::Body;
use proffer_proto::v1::FrameworkId;
use proffer_proto::{Rejection, state};

use super::event_streams::Reader;
use super::permissions::Permissions;
use super::required_permission::RequiredPermission;
use super::{call_table, permit, secrets};
use crate::calls::LeaderState;
use crate::state::caller::{Caller, TaskScope};
use crate::state::effect::Answer;
use crate::state::input::StreamId;
use crate::state::registry::{OWNED_PREFIX, Registry};
use crate::state::step::Step;

/// The keys of a namespace that a call uses.
#[derive(Debug, Clone, Copy)]
pub(super) enum Keys<'a> {
    One(&'a str),
    Many,
}

/// Checks a read or a write.
pub(crate) fn authorize_state_call(step: &Step<'_>, caller: &Caller, call: &state::Call) -> Result<(), Answer> {
    let Some(body) = &call.body else { return Ok(()) };
    let RequiredPermission::State(right) = call_table::state(body) else {
        return Ok(());
    };
    let keys = match body {
        Body::Get(get) => Keys::One(&get.key),
        Body::Put(put) => Keys::One(&put.key),
        Body::Delete(delete) => Keys::One(&delete.key),
        Body::List(_) => Keys::Many,
    };
    if call.namespace == NAMESPACE {
        return secrets::may_use(&step.registry.access, caller, right, keys);
    }
    may_use(step, caller, right, &call.namespace, keys)
}

/// Checks a watch. Its stream ends when the caller loses the permission.
pub(crate) fn authorize_watch(
    leader: &mut LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    stream: StreamId,
    watch: &state::Watch,
) -> Result<(), Answer> {
    may_use(step, caller, Right::Read, &watch.namespace, Keys::Many)?;
    let reader = Reader::new(caller, Some(watch.namespace.clone()));
    leader.access.streams.insert(stream, reader);
    Ok(())
}

/// Checks that the caller may read (`Right::Read`) or write (`Right::Manage`) keys of a namespace.
///
/// For [`NAMESPACE`], which holds the secrets, this requires the `admin` permission. So only an administrator can watch
/// that namespace or request a task token for it.
pub(super) fn may_use(
    step: &Step<'_>,
    caller: &Caller,
    right: Right,
    namespace: &str,
    keys: Keys<'_>,
) -> Result<(), Answer> {
    let registry = step.registry;
    if namespace == NAMESPACE {
        return permit(&registry.access, caller, RequiredPermission::Cluster(Right::Admin)).map_err(Answer::from);
    }
    let name = caller.name();
    let accepted = match Permissions::of(&registry.access, caller) {
        Permissions::None => return Err(Answer::Unauthenticated),
        Permissions::Task(scope) if is_in_scope(step, scope, namespace, keys) => return Ok(()),
        Permissions::Task(_) => "the keys in the task's token, as long as its scheduler may write them".to_owned(),
        permissions if is_granted(registry, permissions, right, namespace) => return Ok(()),
        _ => format!(
            "a namespace granted to {name}: an administrator can run \"proffer access grant {name} --namespace \
             {}\"",
            shell_word(namespace)
        ),
    };
    let verb = if right == Right::Read { "read" } else { "write" };
    let problem = format!("is {namespace:?}, where {name} may not {verb}");
    Err(Answer::Forbidden(
        Rejection::new("namespace", problem, accepted).to_string(),
    ))
}

fn is_granted(registry: &Registry, permissions: Permissions<'_>, right: Right, namespace: &str) -> bool {
    let id = namespace.strip_prefix(OWNED_PREFIX);
    let framework = id.and_then(|id| registry.frameworks.get(&FrameworkId::from(id)));
    permissions.has_namespace_grant(namespace)
        || framework.is_some_and(|framework| permissions.owns_framework(&framework.info))
        || permissions.may_all(right)
}

/// Returns true if a task's token covers these keys. Such a token has no expiry: it is valid while its framework exists
/// and the framework's principal has an unexpired token and may write the namespace.
fn is_in_scope(step: &Step<'_>, scope: &TaskScope, namespace: &str, keys: Keys<'_>) -> bool {
    let (registry, now_ms) = (step.registry, step.now.as_millis_i64());
    let Some(framework) = registry.frameworks.get(&scope.framework) else {
        return false;
    };
    let name = framework.info.principal();
    let scheduler_may_write = match registry.access.principal(name) {
        Some(principal) => {
            let mut expiries = principal.tokens.iter().map(|token| token.ends_ms);
            expiries.any(|expiry| expiry.is_none_or(|expiry| expiry > now_ms))
                && is_granted(registry, Permissions::Of(principal), Right::Manage, namespace)
        }
        None => name.is_empty() || !registry.access.is_closed(),
    };
    let is_key_in_scope = matches!(keys, Keys::One(key) if scope.keys.iter().any(|granted| granted == key));
    scheduler_may_write && is_key_in_scope && scope.namespace == namespace
}
