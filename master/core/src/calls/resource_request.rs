//! The REQUEST call: a framework declares the resources that it needs. Each request has a *shape*, the resources of one
//! task, and a count.

use proffer_proto::limits::SHAPES_MAX;
use proffer_proto::resources::Resources;
use proffer_proto::v1::scheduler::call::Request;
use proffer_proto::{Rejection, v1};

use crate::allocation::allocator::{Quantities, Shape};
use crate::allocation::demand::{self, RequestedShape};
use crate::calls::LeaderState;
use crate::cluster::agents;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

pub(crate) fn request(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: &Request,
) -> Result<(), Rejection> {
    if call.requests.len() > SHAPES_MAX {
        let problem = format!("contains {} requests", call.requests.len());
        return Err(Rejection::new("requests", problem, format!("up to {SHAPES_MAX}")));
    }
    let mut shapes = Vec::new();
    for (index, entry) in call.requests.iter().enumerate() {
        let checked = check(leader, slot, entry);
        shapes.push(checked.map_err(|rejection| rejection.at(index).within("requests"))?);
    }
    step.effects.answer(request, Answer::Accepted);
    demand::replace(leader, slot, shapes);
    Ok(())
}

fn check(leader: &LeaderState, slot: FrameworkSlot, request: &v1::Request) -> Result<RequestedShape, Rejection> {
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
    Ok(RequestedShape {
        role: role.map(str::to_owned),
        shape: Shape {
            agent,
            resources: Quantities::from_resources(&resources),
            count: request.count(),
        },
    })
}
