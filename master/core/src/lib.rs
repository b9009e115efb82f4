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
//! | `base` | the registry, settings, ids, time, plain records |
//! | `allocation` | who is offered what |
//! | `cluster` | the life cycles of agents, frameworks, tasks and executors |
//! | `calls` | the calls of schedulers and operators, and who may make them |
//!
//! Each folder imports only itself and those above it in this table.
//!
//! *Durable before visible*: only `Input::Committed` changes the registry. Nobody outside hears of a change that was
//! only proposed. `master/ARCHITECTURE.md` has more.

/// Who may make which call.
pub mod access {
    pub use crate::calls::authorization::{
        ALL, METHODS, Permissions, Refusal, RequiredPermission, WITHOUT_CREDENTIAL, agent_operator, covers, executor,
        method, operator_need, permit, right_name, scheduler_need, user_of,
    };
}
mod allocation;
mod calls;
mod cluster;
pub mod invariants;
mod master;
pub mod metrics;
mod state;
#[cfg(test)]
mod tests;

pub use allocation::allocator;
pub use calls::view;
pub use master::Master;
pub use proffer_proto::Rejection;
pub use state::caller::{Caller, TaskScope};
#[cfg(feature = "planted-bugs")]
pub use state::config::PlantedBug;
pub use state::config::{Config, LEVEL};
pub use state::effect::{Answer, Effect, Effects};
pub use state::input::{ConnectionId, Dialect, Input, ProposalId, ReadId, RequestId, StreamId};
pub use state::registry::{
    Access, OWNED_PREFIX, REMOVED_MEMBERS_MAX, RegistrySnapshot, WEIGHT_DEFAULT, is_forgotten, spend,
};
pub use state::time::Timestamp;
