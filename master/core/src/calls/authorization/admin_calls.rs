//! Access management calls: principals, their grants and tokens, and whether authentication is required.
//!
//! Each call is validated against the registry, and proposed as one registry change. Only one change is pending at a
//! time, so that the next call is validated against its result. Clients generate their own tokens and send only a hash,
//! so no secret reaches this code. In the API, `closed` means that the cluster requires authentication.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::Rejection;
use proffer_proto::access::{
    self as wire, AddPrincipal, ApplyGrants, ChangeGrants, Changes, Done, Grants, Principal, RenewToken, SwitchMode,
    Token, UnknownCaller, answer, call,
};
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::registry::{SetAccess, SetPrincipals};

use super::permissions::Permissions;
use super::{call_table, grant_editing, permit, scoped_tokens, task_tokens, unauthenticated};
use crate::calls::LeaderState;
use crate::calls::pending_calls::{Pending, propose};
use crate::cluster::event_recording;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::feature_level;
use crate::state::input::RequestId;
use crate::state::registry::{Access, Registry};
use crate::state::step::Step;

/// The first feature level (registry format version) that supports principals.
const REQUIRED_LEVEL: u32 = 4;
/// The maximum number of tokens per principal, including expired ones. The oldest are dropped.
const TOKENS_MAX: usize = 64;
const PRINCIPALS_MAX: usize = 10_000;
const SHA256_BYTES: usize = 32;

enum Outcome {
    /// A response without a registry change.
    Answer(answer::Body),
    Change(Box<Body>, answer::Body),
}

pub(crate) fn call(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    call: wire::Call,
) {
    let Some(body) = &call.body else {
        let rejection = Rejection::missing("body");
        return step.effects.answer(request, Answer::Rejected(rejection));
    };
    if let Err(denial) = permit(&step.registry.access, caller, call_table::access(body)) {
        return step.effects.answer(request, denial.into());
    }
    let immediate = match body {
        call::Body::Whoami(_) => Some(Ok(answer::Body::Me(whoami(&step.registry.access, caller)))),
        // A request for a web UI login. Only the permission is checked here: the gRPC server generates the login code.
        call::Body::Page(page) => Some(Ok(answer::Body::Page(page.clone()))),
        call::Body::Show(query) => Some(Ok(answer::Body::State(show(leader, step, &query.seen)))),
        // A request for a scoped token, which gives short-lived access to one agent.
        call::Body::Pass(query) => Some(scoped_tokens::check(leader, step, caller, query).map(answer::Body::Pass)),
        // A request for a token that a task will use.
        call::Body::Task(task) => {
            Some(task_tokens::check(step, caller, task).map(|()| answer::Body::Task(task.clone())))
        }
        _ => None,
    };
    if let Some(result) = immediate {
        return step
            .effects
            .answer(request, result.map_or_else(|denial| denial, to_answer));
    }
    if let Err(reason) = feature_level::require(step, REQUIRED_LEVEL, "managing principals and tokens") {
        return step.effects.answer(request, Answer::FailedPrecondition(reason));
    }
    if leader.access.changes.change_pending {
        return leader
            .access
            .changes
            .waiting
            .push_back((request, (caller.clone(), call)));
    }
    match plan_change(leader, step, body) {
        Ok(Outcome::Answer(body)) => step.effects.answer(request, to_answer(body)),
        Ok(Outcome::Change(change, answer)) => {
            leader.access.changes.change_pending = true;
            let event = match &*change {
                Body::SetAccess(set) => {
                    let kind = if set.access.closed() {
                        "access-closed"
                    } else {
                        "access-opened"
                    };
                    Some(Box::new(event_recording::event(step, kind, caller.name())))
                }
                _ => None,
            };
            let pending = Pending::Access(request, Box::new(answer));
            propose(leader, step, *change, event, pending);
        }
        Err(denial) => step.effects.answer(request, denial),
    }
}

/// Handles a call on a follower. Returns `None` if it needs the leader.
pub(crate) fn call_on_follower(registry: &Registry, caller: &Caller, call: &wire::Call) -> Option<Answer> {
    let Some(call::Body::Pass(query)) = &call.body else {
        return None;
    };
    let checked = scoped_tokens::check_on_follower(registry, caller, query)?;
    Some(checked.map_or_else(|denial| denial, |pass| to_answer(answer::Body::Pass(pass))))
}

fn to_answer(body: answer::Body) -> Answer {
    Answer::Access(Box::new(wire::Answer { body: Some(body) }))
}

/// Responds once the change is committed.
pub(crate) fn on_committed(leader: &mut LeaderState, step: &mut Step<'_>, request: RequestId, body: answer::Body) {
    step.effects.answer(request, to_answer(body));
    run_deferred(leader, step);
}

pub(crate) fn run_deferred(leader: &mut LeaderState, step: &mut Step<'_>) {
    leader.access.changes.change_pending = false;
    while let Some((request, (caller, waiting))) = leader.access.changes.pop_ready() {
        call(leader, step, request, &caller, waiting);
    }
}

fn plan_change(leader: &LeaderState, step: &Step<'_>, body: &call::Body) -> Result<Outcome, Answer> {
    match body {
        call::Body::Switch(switch) => switch_mode(leader, step, switch),
        other => plan_edit(&step.registry.access, other, step.now.as_millis_i64()).map_err(Answer::Rejected),
    }
}

/// Computes a call's change to the principals.
fn plan_edit(access: &Access, body: &call::Body, now_ms: i64) -> Result<Outcome, Rejection> {
    let done = || answer::Body::Done(Done {});
    let principal = match body {
        // A client repeats a call whose response was lost, for example in a change of leader.
        call::Body::Add(AddPrincipal { name, token, .. }) | call::Body::Renew(RenewToken { name, token, .. })
            if has_token(access, name, token) =>
        {
            return Ok(Outcome::Answer(done()));
        }
        call::Body::Add(add) => new_principal(access, add, now_ms)?,
        call::Body::Renew(renew) => renew_token(access, renew, now_ms)?,
        call::Body::Change(change) => {
            let current = find(access, &change.name)?;
            let principal = change_grants(current, change)?;
            if principal.grants == current.grants {
                return Ok(Outcome::Answer(done()));
            }
            principal
        }
        call::Body::Apply(apply) => return apply_grants(access, apply, now_ms),
        call::Body::Remove(remove) => {
            find(access, &remove.name)?;
            let set = SetPrincipals {
                principals: Vec::new(),
                removed: vec![remove.name.clone()],
            };
            return Ok(Outcome::Change(Box::new(Body::SetPrincipals(set)), done()));
        }
        // These calls change no principals.
        call::Body::Whoami(_)
        | call::Body::Show(_)
        | call::Body::Switch(_)
        | call::Body::Task(_)
        | call::Body::Pass(_)
        | call::Body::Page(_) => {
            return Ok(Outcome::Answer(done()));
        }
    };
    let set = SetPrincipals {
        principals: vec![principal],
        removed: Vec::new(),
    };
    Ok(Outcome::Change(Box::new(Body::SetPrincipals(set)), done()))
}

fn has_token(access: &Access, name: &str, token: &wire::NewToken) -> bool {
    let stored = access.token(&token.id);
    stored.is_some_and(|(principal, stored)| principal.name == name && stored.sha256 == token.sha256)
}

fn change_grants(current: &Principal, change: &ChangeGrants) -> Result<Principal, Rejection> {
    let mut principal = current.clone();
    if let Some(added) = &change.add {
        grant_editing::add(&mut principal.grants, &grant_editing::validate(added)?);
    }
    if let Some(removed) = &change.remove {
        grant_editing::remove(&mut principal.grants, &grant_editing::validate(removed)?)?;
    }
    Ok(principal)
}

fn renew_token(access: &Access, renew: &RenewToken, now_ms: i64) -> Result<Principal, Rejection> {
    let mut principal = find(access, &renew.name)?.clone();
    let expiry = now_ms.saturating_add(renew.grace_ms.max(0));
    for token in &mut principal.tokens {
        token.ends_ms = Some(token.ends_ms.map_or(expiry, |earlier| earlier.min(expiry)));
    }
    principal.tokens.push(issue_token(access, &renew.token, now_ms)?);
    let excess = principal.tokens.len().saturating_sub(TOKENS_MAX);
    principal.tokens.drain(..excess);
    Ok(principal)
}

fn whoami(access: &Access, caller: &Caller) -> wire::Me {
    let grants = match Permissions::of(access, caller) {
        Permissions::Of(principal) => principal.grants.clone(),
        Permissions::All => grant_editing::all_grants(),
        Permissions::Task(_) | Permissions::None => Grants::default(),
    };
    wire::Me {
        name: (!caller.is_unknown()).then(|| caller.name().to_owned()),
        grants,
        closed: access.is_closed(),
        // The transport fills these in: it knows the presented token and the cluster key.
        ends_ms: None,
        pin: None,
    }
}

fn show(leader: &LeaderState, step: &Step<'_>, seen: &[UnknownCaller]) -> wire::State {
    let principals = step.registry.access.principals().cloned();
    let without_hashes = |mut principal: Principal| {
        principal.tokens.iter_mut().for_each(|token| token.sha256.clear());
        principal
    };
    wire::State {
        closed: step.registry.access.is_closed(),
        principals: principals.map(without_hashes).collect(),
        unknown: unauthenticated::list(leader, step, seen),
        // The transport fills this in: it knows the cluster key.
        outdated: Vec::new(),
    }
}

fn find<'a>(access: &'a Access, name: &str) -> Result<&'a Principal, Rejection> {
    access.principal(name).ok_or_else(|| {
        let problem = format!("is {name:?}, which is not a known principal");
        Rejection::new("name", problem, "a name that \"proffer access ls\" lists")
    })
}

fn new_principal(access: &Access, add: &AddPrincipal, now_ms: i64) -> Result<Principal, Rejection> {
    grant_editing::check_name(&add.name)?;
    if access.principal(&add.name).is_some() {
        let problem = format!("is {:?}, which already exists", add.name);
        let accepted = format!("another name; \"proffer access renew {}\" issues a new token", add.name);
        return Err(Rejection::new("name", problem, accepted));
    }
    if access.principals().count() >= PRINCIPALS_MAX {
        let problem = format!("would exceed the limit of {PRINCIPALS_MAX} principals");
        return Err(Rejection::new(
            "name",
            problem,
            "a new principal after another is removed",
        ));
    }
    Ok(Principal {
        name: add.name.clone(),
        grants: grant_editing::validate(&add.grants).map_err(|rejection| rejection.within("grants"))?,
        tokens: vec![issue_token(access, &add.token, now_ms)?],
        created_ms: now_ms,
    })
}

fn issue_token(access: &Access, token: &wire::NewToken, now_ms: i64) -> Result<Token, Rejection> {
    if token.id.is_empty() || token.id.len() > 64 || access.token(&token.id).is_some() {
        let accepted = "1 to 64 random bytes";
        return Err(Rejection::new("token.id", "is empty, too long, or in use", accepted));
    }
    if token.sha256.len() != SHA256_BYTES {
        let problem = format!("has {} bytes", token.sha256.len());
        return Err(Rejection::new("token.sha256", problem, "the 32 bytes of a SHA-256"));
    }
    if token.valid_ms.is_some_and(|valid| valid <= 0) {
        return Err(Rejection::new(
            "token.valid_ms",
            "is not positive",
            "1 or more, or none",
        ));
    }
    Ok(Token {
        id: token.id.clone(),
        sha256: token.sha256.clone(),
        issued_ms: now_ms,
        ends_ms: token.valid_ms.map(|valid| now_ms.saturating_add(valid)),
    })
}

/// Replaces all principals and grants atomically. Changes nothing if any part is invalid.
fn apply_grants(access: &Access, apply: &ApplyGrants, now_ms: i64) -> Result<Outcome, Rejection> {
    let mut desired = BTreeMap::new();
    for (index, named) in apply.principals.iter().enumerate() {
        let at_index = |rejection: Rejection| rejection.at(index).within("principals");
        grant_editing::check_name(&named.name).map_err(at_index)?;
        let grants =
            grant_editing::validate(&named.grants).map_err(|rejection| at_index(rejection.within("grants")))?;
        if desired.insert(named.name.clone(), grants).is_some() {
            let problem = format!("is a duplicate of {:?}", named.name);
            return Err(at_index(Rejection::new("name", problem, "each principal once")));
        }
    }
    if desired.len() > PRINCIPALS_MAX {
        let problem = format!("has {} principals", desired.len());
        return Err(Rejection::new(
            "principals",
            problem,
            format!("at most {PRINCIPALS_MAX}"),
        ));
    }
    let names: BTreeSet<&String> = access.principals().map(|principal| &principal.name).collect();
    let removed_names = names.into_iter().filter(|name| !desired.contains_key(*name));
    let mut changes = Changes {
        removed: removed_names.cloned().collect(),
        ..Changes::default()
    };
    let mut principals = Vec::new();
    for (name, grants) in desired {
        let existing = access.principal(&name);
        if existing.is_some_and(|existing| existing.grants == grants) {
            continue;
        }
        let list = match existing {
            Some(_) => &mut changes.changed,
            None => &mut changes.added,
        };
        list.push(name.clone());
        let create = || Principal {
            name,
            created_ms: now_ms,
            ..Principal::default()
        };
        principals.push(Principal {
            grants,
            ..existing.cloned().unwrap_or_else(create)
        });
    }
    let is_same = changes == Changes::default();
    let removed = changes.removed.clone();
    let answer = answer::Body::Changes(changes);
    if is_same || apply.dry_run() {
        return Ok(Outcome::Answer(answer));
    }
    let set = SetPrincipals { principals, removed };
    Ok(Outcome::Change(Box::new(Body::SetPrincipals(set)), answer))
}

fn switch_mode(leader: &LeaderState, step: &Step<'_>, switch: &SwitchMode) -> Result<Outcome, Answer> {
    let done = answer::Body::Done(Done {});
    if step.registry.access.is_closed() == switch.closed {
        return Ok(Outcome::Answer(done));
    }
    let unknown = unauthenticated::list(leader, step, &switch.seen);
    if switch.closed && !switch.force() && !unknown.is_empty() {
        let named = |caller: &UnknownCaller| match &caller.address {
            Some(address) => format!("{} from {address}", caller.name),
            None => caller.name.clone(),
        };
        let reason = format!(
            "callers without a credential were seen in the last 24 hours: {}. Give them credentials, or use \
             --force to reject them from now on",
            event_recording::join_names(unknown.iter().map(named))
        );
        return Err(Answer::FailedPrecondition(reason));
    }
    let access = wire::Access {
        closed: Some(switch.closed),
    };
    Ok(Outcome::Change(Box::new(Body::SetAccess(SetAccess { access })), done))
}
