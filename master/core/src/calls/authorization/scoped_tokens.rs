//! Authorization of *scoped tokens*: short-lived tokens that let a caller use the API of one agent, for example to read
//! a task's logs. The API calls such a token a `Pass`. This module only decides whether to issue it; the gRPC server
//! then signs it.
//!
//! The masters forget finished tasks. So for a token that reads sandboxes, the server also asks the agent for their
//! stored owners, and applies [`check_owners`].
//!
//! A token for a persistent volume names the agent's endpoint, such as `/volumes/export`, in place of the framework, and
//! `ROLE/ID` in place of the executor. No framework or executor has a slash in its id.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::access::{PassAnswer, PassRequest, Right};
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::tasks::Owner;
use proffer_proto::v1::{AgentId, FrameworkId};

use super::forbidden;
use super::ownership::{Denial, FrameworkAccess};
use super::permissions::{ALL, Permissions};
use crate::calls::LeaderState;
use crate::cluster::frameworks;
use crate::state::agent::{Agent, Phase};
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::registry::Registry;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

const VOLUME_ENDPOINTS: &str = "/volumes/";

/// Authorizes a request for a scoped token. For an authenticated caller, the response's `credential` is the id of the
/// agent's certificate, which binds the token to that agent.
pub(super) fn check(
    leader: &LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    request: &PassRequest,
) -> Result<PassAnswer, Answer> {
    let agent = find_agent(step.registry, request)?;
    if !is_granted_for_all_roles(step.registry, caller, request)? {
        check_scope(leader, step, caller, request)?;
    }
    Ok(build_response(caller, agent))
}

/// Like `check`, but on a follower. A follower knows no tasks, so it returns `None` if the decision depends on tasks.
/// Only the leader can decide then.
pub(crate) fn check_on_follower(
    registry: &Registry,
    caller: &Caller,
    request: &PassRequest,
) -> Option<Result<PassAnswer, Answer>> {
    match is_granted_for_all_roles(registry, caller, request) {
        // This follower may not know a new agent yet.
        Ok(true) => find_agent(registry, request)
            .ok()
            .map(|agent| Ok(build_response(caller, agent))),
        Ok(false) | Err(_) => None,
    }
}

/// Decides on a token that reads sandboxes, given their owners as the agent has stored them. `is_granted` is the
/// decision by the masters' own data. Returns `None` if that decision stands.
pub fn check_owners(
    permissions: Permissions<'_>,
    caller: &Caller,
    request: &PassRequest,
    owners: &[Owner],
    is_granted: bool,
) -> Option<Result<(), Answer>> {
    let may_read = |owner: &Owner, role: &str| {
        permissions.may(Right::Read, role) || permissions.owns(owner.principal()) && permissions.may(Right::Run, role)
    };
    let may_list = |role: &str| permissions.may(Right::List, role) || permissions.may(Right::Run, role);
    let denied = owners.iter().filter_map(|owner| match owner.role.as_deref() {
        Some(role) => (!may_read(owner, role)).then_some(role),
        // The masters may know the role of a sandbox without a record.
        None => (!is_granted).then_some(ALL),
    });
    let denied = BTreeSet::from_iter(denied);
    // A token for a whole framework also covers its future tasks.
    let can_grant = !owners.is_empty() && !request.executor_id().is_empty();
    match denied.first() {
        None => can_grant.then_some(Ok(())),
        Some(role) if denied.iter().all(|role| may_list(role)) => Some(Err(forbidden(caller, Right::Read, role))),
        // Otherwise the response must not reveal that the sandbox exists.
        Some(_) => is_granted.then(|| Err(forbidden(caller, Right::Read, ALL))),
    }
}

fn build_response(caller: &Caller, agent: &wire::Agent) -> PassAnswer {
    PassAnswer {
        token: None,
        // Omit the certificate id for an unauthenticated caller, which gets no token. Agents admit such a caller as
        // long as the cluster does not require authentication.
        credential: agent.credential.clone().filter(|_| !caller.is_unknown()),
    }
}

fn find_agent<'a>(registry: &'a Registry, request: &PassRequest) -> Result<&'a wire::Agent, Answer> {
    let stored = registry.agents.get(&AgentId::from(&*request.agent_id));
    stored.map(|agent| &**agent).ok_or_else(|| {
        let problem = format!("is {:?}, which is not an agent of this cluster", request.agent_id);
        let accepted = "an id that \"proffer agents\" lists";
        Answer::Rejected(Rejection::new("pass.agent_id", problem, accepted))
    })
}

/// Returns true if the caller has the permission for every role, so that task ownership does not matter.
fn is_granted_for_all_roles(registry: &Registry, caller: &Caller, request: &PassRequest) -> Result<bool, Answer> {
    let permissions = Permissions::of(&registry.access, caller);
    if matches!(permissions, Permissions::None) {
        return Err(Answer::Unauthenticated);
    }
    match (request.right, request.right()) {
        (None, _) => Ok(true),
        (_, Right::Operate) if permissions.has(Right::Operate) => Ok(true),
        (_, Right::Operate) => Err(super::AuthError::missing(caller, Right::Operate).into()),
        (_, right @ (Right::List | Right::Read | Right::Exec)) => Ok(permissions.may_all(right)),
        (Some(_), _) => {
            let accepted = "LIST, READ, EXEC or OPERATE";
            Err(Answer::Rejected(Rejection::new(
                "pass.right",
                "does not apply to any agent call",
                accepted,
            )))
        }
    }
}

/// Checks the permission for the roles of the executor that the request names. Without an executor, the caller needs
/// the permission for every role of the framework.
fn check_scope(leader: &LeaderState, step: &Step<'_>, caller: &Caller, request: &PassRequest) -> Result<(), Answer> {
    let (registry, right) = (step.registry, request.right());
    let Some(id) = request.framework_id.as_deref().map(FrameworkId::from) else {
        return Err(forbidden(caller, right, ALL));
    };
    if id.value.starts_with(VOLUME_ENDPOINTS) {
        return check_volume(registry, caller, request);
    }
    let slot = leader.framework_ids.get(&id).copied();
    let target = match (slot, registry.completed_info(&id)) {
        (Some(slot), _) => FrameworkAccess::new(registry, caller, &leader.frameworks[slot]),
        (None, Some(removed)) => FrameworkAccess::from_info(registry, caller, removed),
        (None, None) => return Err(Answer::Rejected(frameworks::unknown_framework(&id).within("pass"))),
    };
    let Err(framework_denial) = target.check_all(right) else {
        return Ok(());
    };
    let agent = leader.agent_ids.get(&AgentId::from(&*request.agent_id));
    let (Some(slot), Some(agent), Some(executor)) = (slot, agent, &request.executor_id) else {
        return Err(target.deny(right, &framework_denial, "pass"));
    };
    let agent = &leader.agents[*agent];
    let roles = executor_roles(leader, slot, agent, executor);
    let checked = match roles.is_empty() {
        true => Err(framework_denial),
        false => target.check(right, roles.iter().map(String::as_str)),
    };
    checked.map_err(|denial| match denial {
        // The agent has not reported its tasks since the election, so the executor may exist. `NotLeader` makes the
        // client retry.
        Denial::HiddenRole if agent.phase == Phase::Recovered => Answer::NotLeader,
        Denial::HiddenRole => {
            let problem = format!("is {executor:?}, which is not a task or executor of the framework");
            let accepted = "the id of a task that \"proffer tasks --all\" lists, or of its executor";
            Answer::Rejected(Rejection::new("pass.executor_id", problem, accepted))
        }
        denial => target.deny(right, &denial, "pass"),
    })
}

/// Checks the permission for the role of a volume. `run` suffices, because the caller could launch a task with the volume.
fn check_volume(registry: &Registry, caller: &Caller, request: &PassRequest) -> Result<(), Answer> {
    let (right, permissions) = (request.right(), Permissions::of(&registry.access, caller));
    let role = request.executor_id().rsplit_once('/').map_or(ALL, |(role, _)| role);
    match permissions.may(right, role) || permissions.may(Right::Run, role) {
        true => Ok(()),
        false => Err(forbidden(caller, right, role)),
    }
}

/// Returns the roles of an executor and its tasks, including completed ones. A token covers every run of the executor
/// id on the agent.
fn executor_roles(leader: &LeaderState, slot: FrameworkSlot, agent: &Agent, executor: &str) -> BTreeSet<String> {
    let framework = &leader.frameworks[slot];
    let active = agent.tasks.iter().map(|task| &leader.tasks[*task]);
    let active = active.filter(|task| task.framework == slot && task.record.executor() == executor);
    let active = active.map(|task| leader.framework_roles[task.framework_role].role.clone());
    let completed = framework
        .completed
        .records()
        .filter(|record| record.executor() == executor);
    let completed = completed.filter_map(|record| {
        let mut resources = record.task().resources.into_iter();
        resources.find_map(|resource| resource.allocation_info?.role)
    });
    let running = agent.executors.get(&(framework.id.clone(), executor.into()));
    let running = running.map(|executor| executor.role.clone());
    active.chain(completed).chain(running).collect()
}

#[cfg(test)]
mod tests {
    use proffer_proto::access::{Grant, Grants, Principal};

    use super::*;

    /// Returns the revised decision for anna, who has `read` for `a`, `run` for `own` and `list` for `seen`.
    fn revise(owners: &[(Option<&str>, &str)], executor: &str, is_granted: bool) -> Option<bool> {
        let grant = |(right, role): (Right, &str)| Grant {
            right: right.into(),
            roles: vec![role.to_owned()],
        };
        let rights = [(Right::Read, "a"), (Right::Run, "own"), (Right::List, "seen")];
        let principal = Principal {
            name: "anna".to_owned(),
            grants: Grants {
                rights: rights.map(grant).into(),
                ..Grants::default()
            },
            ..Principal::default()
        };
        let owner = |(role, principal): &(Option<&str>, &str)| Owner {
            role: role.map(str::to_owned),
            principal: Some((*principal).to_owned()),
        };
        let request = PassRequest {
            executor_id: Some(executor.to_owned()),
            ..PassRequest::default()
        };
        let (caller, owners) = (
            Caller::Principal("anna".into()),
            Vec::from_iter(owners.iter().map(owner)),
        );
        check_owners(Permissions::Of(&principal), &caller, &request, &owners, is_granted)
            .map(|decision| decision.is_ok())
    }

    #[test]
    fn the_stored_owners_decide_who_reads_a_sandbox() {
        let (readable, hidden, unknown) = ((Some("a/x"), "jobs"), (Some("b"), "anna"), (None, ""));
        assert_eq!(revise(&[readable, (Some("own"), "anna")], "t", false), Some(true));
        assert_eq!(revise(&[(Some("own"), "jobs")], "t", false), Some(false));
        assert_eq!(revise(&[(Some("seen"), "anna")], "t", false), Some(false));
        assert_eq!(revise(&[readable, hidden], "t", false), None, "as if it did not exist");
        assert_eq!(
            revise(&[readable, hidden], "", true),
            Some(false),
            "a role that the framework has left"
        );
        assert_eq!(revise(&[readable], "", false), None, "the whole framework");
        assert_eq!(revise(&[], "t", false), None);
        assert_eq!(revise(&[readable, unknown], "t", false), None);
        assert_eq!(revise(&[unknown], "t", true), Some(true));
    }
}
