//! The REQUEST call: a framework declares the resources that it needs. Each request has a *shape*, the resources of one
//! task, and a count. A call can instead declare the sizes of long-running workloads, which leaves the demand as it is,
//! or change only the counts of some requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_proto::demand::{REQUESTS_MAX, RequestOptions, WORKLOADS_MAX};
use proffer_proto::resources::Resources;
use proffer_proto::v1::scheduler::call::Request;
use proffer_proto::v1::scheduler::offer_constraints::RoleConstraints;
use proffer_proto::{Rejection, v1};

use crate::allocation::allocator::{Constraints, Quantities};
use crate::allocation::demand;
use crate::allocation::member_shape::MemberShape;
use crate::allocation::task_resources::allocation_role;
use crate::calls::LeaderState;
use crate::cluster::agents;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// Constraints as submitted, and compiled.
type Compiled = (RoleConstraints, Arc<Constraints>);

pub(crate) fn request(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: &Request,
) -> Result<(), Rejection> {
    if call.requests.len() > REQUESTS_MAX {
        let problem = format!("contains {} requests", call.requests.len());
        return Err(Rejection::new("requests", problem, format!("up to {REQUESTS_MAX}")));
    }
    let read = |(index, entry): (usize, &v1::Request)| {
        RequestOptions::read(entry).map_err(|rejection| rejection.at(index).within("requests"))
    };
    let options: Vec<RequestOptions> = call.requests.iter().enumerate().map(read).collect::<Result<_, _>>()?;
    if options.iter().any(|options| options.workload_size.is_some()) {
        declare_workloads(leader, slot, call, options)?;
        step.effects.answer(request, Answer::Accepted);
        return Ok(());
    }
    if options.iter().any(|options| options.count_only) {
        let counts = read_counts(call, options)?;
        step.effects.answer(request, Answer::Accepted);
        demand::set_counts(leader, slot, &counts);
        return Ok(());
    }
    check_patterns(&options)?;
    let mut compiled = Vec::new();
    let (mut shapes, mut ids) = (Vec::new(), BTreeSet::new());
    for (index, (entry, options)) in call.requests.iter().zip(options).enumerate() {
        let at_index = |rejection: Rejection| rejection.at(index).within("requests");
        let checked = check(leader, slot, entry, options, &mut compiled).map_err(at_index)?;
        if let Some(id) = checked.id.as_ref().filter(|id| !ids.insert((*id).clone())) {
            let problem = format!("is {id:?}, which an earlier request has");
            return Err(at_index(Rejection::new(
                "options.id",
                problem,
                "an id that is unique within the call",
            )));
        }
        shapes.push((Arc::new(checked), entry.count()));
    }
    step.effects.answer(request, Answer::Accepted);
    demand::replace(leader, slot, shapes);
    Ok(())
}

/// Returns the new counts by request id.
fn read_counts(call: &Request, options: Vec<RequestOptions>) -> Result<BTreeMap<String, u32>, Rejection> {
    let mut counts = BTreeMap::new();
    for (index, (entry, options)) in call.requests.iter().zip(options).enumerate() {
        let Some(id) = options.id.filter(|_| options.count_only) else {
            let accepted = "`id` and `count_only` in all requests of a call that changes counts";
            let rejection = Rejection::new("options", "change no count", accepted);
            return Err(rejection.at(index).within("requests"));
        };
        counts.insert(id, entry.count());
    }
    Ok(counts)
}

fn declare_workloads(
    leader: &mut LeaderState,
    slot: FrameworkSlot,
    call: &Request,
    options: Vec<RequestOptions>,
) -> Result<(), Rejection> {
    let framework_roles = &leader.frameworks[slot].framework_roles;
    let mut declarations = Vec::new();
    for (index, (entry, options)) in call.requests.iter().zip(options).enumerate() {
        let at_index = |rejection: Rejection| rejection.at(index).within("requests");
        let (Some(name), Some(count)) = (options.workload, options.workload_size) else {
            let accepted = "`workload` and `workload_size` in all requests of a call that declares workloads";
            return Err(at_index(Rejection::new("options", "declare no workload", accepted)));
        };
        let task =
            Resources::from_wire(&entry.resources).map_err(|rejection| at_index(rejection.within("resources")))?;
        let Some(framework_role) = allocation_role(&task).and_then(|role| framework_roles.get(&role)) else {
            let accepted = "resources whose `allocation_info` names a role of the framework";
            return Err(at_index(Rejection::new(
                "resources",
                "name no role of the framework",
                accepted,
            )));
        };
        declarations.push(((*framework_role, Arc::from(name)), task.unallocate(), count as usize));
    }

    let vacancies = &leader.waiting.vacancies;
    let added = declarations
        .iter()
        .filter(|(key, _, count)| *count > 0 && !vacancies.is_declared(key));
    let declared = framework_roles.values().flat_map(|role| vacancies.declared(*role));
    let total = added.count() + declared.count();
    if total > WORKLOADS_MAX {
        let problem = format!("give the framework {total} workloads");
        return Err(Rejection::new("requests", problem, format!("up to {WORKLOADS_MAX}")));
    }
    for (key, task, count) in declarations {
        leader.waiting.vacancies.declare(key, task, count);
    }
    Ok(())
}

/// Equal constraints count once, because they are compiled once.
fn check_patterns(options: &[RequestOptions]) -> Result<(), Rejection> {
    let mut distinct: Vec<&RoleConstraints> = Vec::new();
    for constraints in options.iter().filter_map(|options| options.constraints.as_ref()) {
        if !distinct.contains(&constraints) {
            distinct.push(constraints);
        }
    }
    Constraints::check_patterns(distinct).map_err(|rejection| rejection.within("requests"))
}

fn check(
    leader: &LeaderState,
    slot: FrameworkSlot,
    request: &v1::Request,
    options: RequestOptions,
    in_call: &mut Vec<Compiled>,
) -> Result<demand::Request, Rejection> {
    if request.resources.is_empty() {
        return Err(Rejection::new("resources", "is empty", "the minimum resources wanted"));
    }
    let resources = Resources::from_wire(&request.resources).map_err(|rejection| rejection.within("resources"))?;
    let mut roles = resources.iter().map(|entry| entry.key().allocation_role());
    let role = roles.next().flatten();
    if roles.any(|other| other != role) {
        let accepted = "the same role in all resources of a request, or none for all roles of the framework";
        return Err(Rejection::new("resources", "are for different roles", accepted));
    }
    let framework_roles = &leader.frameworks[slot].framework_roles;
    let is_role = |role: &str| {
        framework_roles
            .get(role)
            .is_some_and(|framework_role| leader.framework_roles[*framework_role].subscribed)
    };
    if let Some(role) = role.filter(|role| !is_role(role)) {
        let problem = format!("is {role:?}, which is not a role of the framework");
        return Err(Rejection::new(
            "resources[0].allocation_info.role",
            problem,
            "a role of the framework",
        ));
    }
    let agent = request.agent_id.as_ref().map(|id| agents::find(leader, id));
    let agent = agent.transpose()?;
    if request.count() == 0 {
        return Err(Rejection::new("count", "is 0", "1 or more"));
    }
    if options.id.is_some() && resources.is_empty() {
        return Err(Rejection::new("resources", "are all zero", "the resources of one task"));
    }
    let constraints = options
        .constraints
        .as_ref()
        .map(|constraints| compiled(leader, slot, constraints, in_call));
    Ok(demand::Request {
        role: role.map(str::to_owned),
        id: options.id,
        workload: options.workload.map(Arc::from),
        quantities: Quantities::from_resources(&resources),
        shape: Arc::new(MemberShape::from_request(agent, &resources)),
        is_gang: options.gang,
        one_per_host: options.one_per_host,
        is_spread: options.spread,
        is_any_offers: options.any_offers,
        time_limit: options.time_limit,
        constraints: constraints
            .transpose()
            .map_err(|rejection| rejection.within("options.constraints"))?,
        avoid: options.avoid.into_iter().collect(),
    })
}

/// Compiles constraints, unless this call or the framework's current demand has them: it is declared again after most
/// launches.
fn compiled(
    leader: &LeaderState,
    slot: FrameworkSlot,
    source: &RoleConstraints,
    in_call: &mut Vec<Compiled>,
) -> Result<Compiled, Rejection> {
    let demand = leader.framework_allocations[slot].demand.iter();
    let known = demand.flat_map(|demand| demand.constraints());
    if let Some(known) = known.chain(in_call.iter()).find(|(known, _)| known == source) {
        return Ok(known.clone());
    }
    let compiled = (source.clone(), Arc::new(Constraints::compile(source)?));
    in_call.push(compiled.clone());
    Ok(compiled)
}
