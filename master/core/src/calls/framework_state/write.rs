//! Writes to the framework state (the masters' key-value store for frameworks), and enforcement of its size limits.
//!
//! The bytes that pending writes may add count as used, so the limit holds no matter which of those writes succeed. A
//! write that replaces an entry counts only the difference in size. If another write to the same key is pending, the
//! size of the replaced entry is unknown, so the whole new entry counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proffer_proto::internal::registry::WriteState;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::shares::{ShareExceeded, TASK_STATE_BYTES_MAX, Tenant, Usage};
use proffer_proto::permissions::{ADMINISTRATOR, is_shared};
use proffer_proto::state as wire;
use proffer_proto::state::answer;

use super::{limits, to_wire};
use crate::calls::LeaderState;
use crate::calls::pending_calls::{Pending, propose};
use crate::state::at_share::SharedLimit;
use crate::state::caller::{Caller, TaskScope};
use crate::state::effect::Answer;
use crate::state::feature_level;
use crate::state::input::RequestId;
use crate::state::registry::{Applied, WriteResult, cost};
use crate::state::step::Step;

type EntryKey = Arc<(String, String)>;

/// A proposed write.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) request: RequestId,
    name: EntryKey,
    /// The maximum number of bytes that the write adds to the framework state.
    pub(crate) growth: u64,
    /// The tenant whose share they count towards.
    account: Tenant,
}

/// The writes that are proposed and not yet applied or dropped.
#[derive(Debug, Default)]
pub(crate) struct PendingWrites {
    /// The number of writes to each key, and the bytes that they may add.
    by_key: BTreeMap<EntryKey, (u32, u64)>,
    /// The bytes that these writes may add.
    pub(crate) growth: Usage,
}

impl PendingWrites {
    fn begin(&mut self, write: &Write) {
        let (count, growth) = self.by_key.entry(write.name.clone()).or_default();
        *count += 1;
        *growth += write.growth;
        self.growth.add(&write.account, write.growth);
    }

    /// Releases the bytes that were set aside for an applied or dropped write.
    pub(crate) fn end(&mut self, write: &Write) {
        self.growth.release(&write.account, write.growth);
        if let Some((count, growth)) = self.by_key.get_mut(&write.name) {
            *growth -= write.growth;
            *count -= 1;
            if *count == 0 {
                self.by_key.remove(&write.name);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.values().map(|(count, _)| *count as usize).sum()
    }
}

pub(super) fn propose_write(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    change: WriteState,
) {
    if let Err(reason) = feature_level::require(step, 2, "writing framework state") {
        return step.effects.answer(request, Answer::FailedPrecondition(reason));
    }
    let name = EntryKey::new((change.namespace.clone(), change.key.clone()));
    let growth = max_growth(leader, step, &name, change.value.as_ref());
    let account = match check_share(leader, step, caller, &name, growth) {
        Ok(account) => account,
        Err(refusal) => return step.effects.answer(request, Answer::Exhausted(refusal)),
    };
    let (used, pending) = (step.registry.state.bytes(), leader.state.pending_writes.growth.total());
    let max = step.config.state_bytes_max;
    if growth > 0 && used.saturating_add(pending).saturating_add(growth) > max {
        let reason = format!(
            "framework state is limited to {max} bytes; {used} are in use, {pending} are pending, and this \
             write needs {growth}"
        );
        return step.effects.answer(request, Answer::Exhausted(reason));
    }
    let write = Write {
        request,
        name,
        growth,
        account,
    };
    leader.state.pending_writes.begin(&write);
    propose(
        leader,
        step,
        Body::WriteState(change),
        None,
        Pending::Write(Box::new(write)),
    );
}

/// Checks that the owner of an entry may hold `growth` more bytes, and returns its account.
fn check_share(
    leader: &mut LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    (namespace, key): &(String, String),
    growth: u64,
) -> Result<Tenant, String> {
    if growth == 0 {
        return Ok(Tenant::System);
    }
    let writer = match caller {
        Caller::Task(scope) => tenant_of_task(leader, step, scope, growth),
        caller => step.registry.access.tenant(caller),
    };
    if writer == Tenant::System {
        return Ok(writer);
    }
    let state = &mut leader.state;
    let standing = state
        .shares
        .standing(step, (namespace, key), &writer, &state.pending_writes.growth);
    if standing.used + growth <= standing.share {
        return Ok(standing.tenant);
    }
    let limit = SharedLimit {
        name: "the replicated state",
        max: step.config.state_bytes_max,
        remedy: "delete keys or secrets, or ask an administrator to raise `state-bytes-max`",
    };
    let tenant = match standing.tenant {
        team @ Tenant::Team(_) => team,
        _ => writer,
    };
    let exceeded = ShareExceeded { tenant, ..standing };
    let refusal = format!("the write needs {growth} bytes, and {}", limit.refusal(&exceeded));
    leader.at_share.note(step.now, &exceeded.tenant, limit.name, &refusal);
    Err(refusal)
}

/// Returns the tenant for which a task writes: that of its scheduler. The task of a shared scheduler runs a team's code,
/// so it may use the reserve only for the bytes that the scheduler has set aside.
fn tenant_of_task(leader: &LeaderState, step: &Step<'_>, scope: &TaskScope, growth: u64) -> Tenant {
    let info = step
        .registry
        .frameworks
        .get(&scope.framework)
        .map(|framework| &framework.info);
    let principal = info.map_or("", |info| info.principal());
    let tenant = step.registry.access.tenant_of(principal);
    if tenant != Tenant::System || !info.is_some_and(is_shared) {
        return tenant;
    }
    let bytes_of = |key: &String| {
        let stored = step.registry.state.get(&scope.namespace, key);
        let name = (scope.namespace.clone(), key.clone());
        let pending = leader.state.pending_writes.by_key.get(&name);
        stored.map_or(0, |entry| cost(&scope.namespace, key, &entry.value)) + pending.map_or(0, |(_, growth)| *growth)
    };
    let used: u64 = scope.keys.iter().map(bytes_of).sum();
    match used + growth <= TASK_STATE_BYTES_MAX {
        true => tenant,
        false if principal.is_empty() => Tenant::Principal(ADMINISTRATOR.to_owned()),
        false => Tenant::Principal(principal.to_owned()),
    }
}

/// Returns the maximum number of bytes that a write adds.
fn max_growth(leader: &LeaderState, step: &Step<'_>, name: &EntryKey, value: Option<&Bytes>) -> u64 {
    let (namespace, key) = &**name;
    let Some(value) = value else { return 0 };
    let existing = match leader.state.pending_writes.by_key.contains_key(name) {
        true => None,
        false => step.registry.state.get(namespace, key),
    };
    let replaced = existing.map_or(0, |entry| cost(namespace, key, &entry.value));
    cost(namespace, key, value).saturating_sub(replaced)
}

/// Responds to a write once its log entry, at `index`, has been applied.
pub(crate) fn on_written(leader: &mut LeaderState, step: &mut Step<'_>, write: &Write, index: u64, applied: &Applied) {
    leader.state.pending_writes.end(write);
    let (namespace, key) = &*write.name;
    match applied {
        Applied::WriteResult(WriteResult::Conflict(existing)) => {
            let entry = existing.as_ref().map(|entry| to_wire(key, entry));
            let conflict = answer::Body::Conflict(wire::Conflict { entry });
            super::respond(step, write.request, conflict);
        }
        Applied::WriteResult(_) => {
            let done = answer::Body::Done(wire::Done { version: index });
            super::respond(step, write.request, done);
        }
        // The namespace was removed with its framework while the write was pending.
        Applied::NoNamespace | Applied::Other | Applied::Cleared { .. } => {
            let checked = limits::check_namespace(step.registry, namespace);
            let answer = checked.map_or_else(Answer::Rejected, |()| Answer::NotLeader);
            step.effects.answer(write.request, answer);
        }
    }
}
