//! Authorization of scoped tokens (`Pass` in the API), which give a caller access to one agent. The transport signs
//! them.

use std::collections::BTreeSet;

use proffer_proto::access::{PassAnswer, PassRequest, Right};
use proffer_proto::v1::{AgentId, FrameworkId};
use proffer_proto::{Rejection, registry as wire};

use super::ownership::{Denial, Target};
use super::permissions::{ALL, Permissions};
use super::{forbidden, required_permission};
use crate::calls::LeaderState;
use crate::cluster::frameworks;
use crate::state::agent::{Agent, Phase};
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::registry::Registry;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// Authorizes a request for a scoped token. The response names the agent's certificate if the caller needs a token
/// there.
pub(super) fn check(
    leader: &LeaderState,
    step: &Step<'_>,
    caller: &Caller,
    asked: &PassRequest,
) -> Result<PassAnswer, Answer> {
    let agent = agent(step.registry, asked)?;
    if !is_granted_everywhere(step.registry, caller, asked)? {
        may_within(leader, step, caller, asked)?;
    }
    Ok(answer(caller, agent))
}

/// Like `check`, on a follower, which knows no tasks. Returns `None` if only the leader can decide.
pub(crate) fn check_anywhere(
    registry: &Registry,
    caller: &Caller,
    asked: &PassRequest,
) -> Option<Result<PassAnswer, Answer>> {
    match is_granted_everywhere(registry, caller, asked) {
        // This follower may not know a new agent yet.
        Ok(true) => agent(registry, asked).ok().map(|agent| Ok(answer(caller, agent))),
        Ok(false) | Err(_) => None,
    }
}

fn answer(caller: &Caller, agent: &wire::Agent) -> PassAnswer {
    PassAnswer {
        token: None,
        // An unauthenticated caller needs no token: agents admit it while authentication is not required.
        credential: agent.credential.clone().filter(|_| !caller.is_unknown()),
    }
}

fn agent<'a>(registry: &'a Registry, asked: &PassRequest) -> Result<&'a wire::Agent, Answer> {
    let known = registry.agents.get(&AgentId::from(&*asked.agent_id));
    known.map(|agent| &**agent).ok_or_else(|| {
        let problem = format!("is {:?}, which is not an agent of this cluster", asked.agent_id);
        let accepted = "an id that \"proffer agents\" lists";
        Answer::Rejected(Rejection::new("pass.agent_id", problem, accepted))
    })
}

/// Returns true if the caller has the permission for every role, so that task ownership does not matter.
fn is_granted_everywhere(registry: &Registry, caller: &Caller, asked: &PassRequest) -> Result<bool, Answer> {
    let permissions = Permissions::of(&registry.access, caller);
    if matches!(permissions, Permissions::None) {
        return Err(Answer::Unidentified);
    }
    match (asked.right, asked.right()) {
        (None, _) => Ok(true),
        (_, Right::Operate) if permissions.has(Right::Operate) => Ok(true),
        (_, Right::Operate) => Err(Answer::Forbidden(required_permission::refusal(
            caller.name(),
            Right::Operate,
            None,
        ))),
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

/// Checks the permission for the roles of one executor, or else for every role of the framework.
fn may_within(leader: &LeaderState, step: &Step<'_>, caller: &Caller, asked: &PassRequest) -> Result<(), Answer> {
    let (registry, right) = (step.registry, asked.right());
    let Some(id) = asked.framework_id.as_deref().map(FrameworkId::from) else {
        return Err(forbidden(caller, right, ALL));
    };
    let slot = leader.framework_ids.get(&id).copied();
    let target = match (slot, registry.completed_info(&id)) {
        (Some(slot), _) => Target::new(registry, caller, &leader.frameworks[slot]),
        (None, Some(removed)) => Target::described(registry, caller, removed),
        (None, None) => return Err(Answer::Rejected(frameworks::unknown(&id).within("pass"))),
    };
    let Err(of_framework) = target.check_all(right) else {
        return Ok(());
    };
    let agent = leader.agent_ids.get(&AgentId::from(&*asked.agent_id));
    let (Some(slot), Some(agent), Some(executor)) = (slot, agent, &asked.executor_id) else {
        return Err(target.refuse(right, &of_framework, "pass"));
    };
    let agent = &leader.agents[*agent];
    let roles = roles_of(leader, slot, agent, executor);
    let checked = match roles.is_empty() {
        true => Err(of_framework),
        false => target.check(right, roles.iter().map(String::as_str)),
    };
    checked.map_err(|denial| match denial {
        // The agent has not reported its tasks since the election. Clients retry after this response.
        Denial::HiddenRole if agent.phase == Phase::Recovered => Answer::NotLeader,
        Denial::HiddenRole => {
            let problem = format!("is {executor:?}, which is not a task or executor of the framework");
            let accepted = "the id of a task that \"proffer tasks --all\" lists, or of its executor";
            Answer::Rejected(Rejection::new("pass.executor_id", problem, accepted))
        }
        denial => target.refuse(right, &denial, "pass"),
    })
}

/// Returns the roles of an executor and its tasks, including completed ones. A token covers every run of the executor
/// id on the agent.
fn roles_of(leader: &LeaderState, slot: FrameworkSlot, agent: &Agent, executor: &str) -> BTreeSet<String> {
    let framework = &leader.frameworks[slot];
    let known = agent.tasks.iter().map(|task| &leader.tasks[*task]);
    let known = known.filter(|task| task.framework == slot && task.record.executor() == executor);
    let known = known.map(|task| leader.framework_roles[task.framework_role].role.clone());
    let ended = framework
        .completed
        .records()
        .filter(|record| record.executor() == executor);
    let ended = ended.filter_map(|record| {
        let mut resources = record.task().resources.into_iter();
        resources.find_map(|resource| resource.allocation_info?.role)
    });
    let running = agent.executors.get(&(framework.id.clone(), executor.into()));
    let running = running.map(|executor| executor.role.clone());
    known.chain(ended).chain(running).collect()
}
