//! What the master decides: registry, agents, frameworks, offers, tasks, the allocator, and the replicated state of
//! frameworks.
//!
//! `Master::step` takes the time and one [`Input`], and appends what must be done to [`Effects`]. This crate and all
//! crates below it have no I/O, clock, thread or random source: the same inputs give the same effects.
//!
//! Life of a master: `new`, `restore` from the last snapshot, then `step` with each committed change. While it leads,
//! it also gets everything else. A follower answers every call with `Answer::NotLeader`.
//!
//! | folder | what it holds |
//! |---|---|
//! | `ground` | the registry, settings, ids, time, plain records |
//! | `market` | who is offered what |
//! | `cluster` | the life cycles of agents, frameworks, tasks and executors |
//! | `calls` | the calls of schedulers and operators, and who may make them |
//!
//! Each folder imports only itself and those above it in this table.
//!
//! *Durable before visible*: only `Input::Committed` changes the registry. Nobody outside hears of a change that was
//! only proposed. `master/ARCHITECTURE.md` has more.

/// Who may make which call.
pub mod access {
    pub use crate::calls::access::{
        ALL, METHODS, Need, Powers, Refusal, WITHOUT_CREDENTIAL, agent_operator, covers, executor, method,
        operator_need, permit, right_name, scheduler_need, user_of,
    };
}
mod calls;
mod cluster;
pub mod figures;
mod ground;
pub mod invariants;
mod market;
mod master;
#[cfg(test)]
mod tests;

pub use calls::view;
pub use ground::caller::{Caller, TaskScope};
#[cfg(feature = "planted-bugs")]
pub use ground::config::PlantedBug;
pub use ground::config::{Config, LEVEL};
pub use ground::effect::{Answer, Effect, Effects};
pub use ground::input::{ConnectionId, Dialect, Input, ProposalId, ReadId, RequestId, StreamId};
pub use ground::registry::{Access, Image, OWNED_PREFIX, REMOVED_MEMBERS_MAX, WEIGHT_DEFAULT, is_forgotten, spend};
pub use ground::time::Timestamp;
pub use market::allocator;
pub use master::Master;
pub use proffer_proto::Rejection;
