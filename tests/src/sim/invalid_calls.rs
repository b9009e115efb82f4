//! Generators of invalid calls. Each must be rejected with a reason, and have no other effect.

use proffer_proto::v1::scheduler::{Call, call};
use proffer_proto::v1::{FrameworkId, Offer, TaskId, TaskInfo, offer};

use super::rng::Rng;
use super::wire;

/// A call that must be rejected.
pub(crate) fn call(framework_id: Option<FrameworkId>, rng: &mut Rng) -> Call {
    use call::Type;
    let accept = |operation: i32| call::Accept {
        offer_ids: vec!["an-offer".into()],
        operations: vec![offer::Operation {
            r#type: Some(operation),
            ..offer::Operation::default()
        }],
        ..call::Accept::default()
    };
    let of = |kind: Type| Call {
        framework_id: framework_id.clone(),
        r#type: Some(kind.into()),
        ..Call::default()
    };
    match rng.range(0, 8) {
        0 => Call {
            r#type: Some(12_345),
            ..of(Type::Accept)
        },
        1 => of(Type::Accept),
        2 => Call {
            accept: Some(accept(12_345)),
            ..of(Type::Accept)
        },
        3 => Call {
            accept: Some(accept(offer::operation::Type::Launch.into())),
            ..of(Type::Accept)
        },
        4 => Call {
            decline: Some(call::Decline {
                offer_ids: vec!["an-offer".into()],
                filters: Some(proffer_proto::v1::Filters {
                    refuse_seconds: Some(f64::NAN),
                }),
            }),
            ..of(Type::Decline)
        },
        5 => Call {
            acknowledge: Some(call::Acknowledge {
                agent_id: "an-agent".into(),
                task_id: "a-task".into(),
                uuid: vec![0; rng.range(0, 15) as usize],
            }),
            ..of(Type::Acknowledge)
        },
        6 => of(Type::Kill),
        7 => of(Type::Subscribe),
        _ => Call {
            framework_id: Some("nobody".into()),
            ..of(Type::Revive)
        },
    }
}

/// A task that cannot be launched on the offer.
pub(crate) fn task(offer: &Offer, number: u64, rng: &mut Rng) -> TaskInfo {
    let role = offer.allocation_info.as_ref().and_then(|info| info.role.clone());
    let cpus = |amount: f64| {
        vec![wire::allocated(
            wire::scalar("cpus", amount),
            role.as_deref().unwrap_or_default(),
        )]
    };
    let sound = TaskInfo {
        name: "nonsense".to_owned(),
        task_id: TaskId::from(format!("nonsense-{number}")),
        agent_id: offer.agent_id.clone(),
        resources: cpus(0.1),
        command: Some(wire::shell("sleep 1")),
        ..TaskInfo::default()
    };
    match rng.range(0, 5) {
        0 => TaskInfo {
            task_id: TaskId::from(format!("../{number}")),
            ..sound
        },
        1 => TaskInfo {
            agent_id: "an-agent".into(),
            ..sound
        },
        2 => TaskInfo {
            resources: cpus(1_000_000.0),
            ..sound
        },
        3 => TaskInfo {
            resources: cpus(f64::INFINITY),
            ..sound
        },
        4 => TaskInfo {
            resources: cpus(-1.0),
            ..sound
        },
        _ => TaskInfo { command: None, ..sound },
    }
}
