//! The master's deterministic state machine: registry, agents, frameworks, offers, tasks, the allocator and the
//! replicated framework state.
//!
//! `Master::step` takes the time and one [`Input`], and appends the resulting [`Effects`]. This crate and its
//! dependencies have no I/O, clock, thread or random source, so the same inputs give the same effects.
//!
//! Create a master with `new`, `restore` the last snapshot, and call `step` for each committed change. A leader also
//! gets all other inputs. A follower responds to calls with `Answer::NotLeader`. The *driver* is the code outside this
//! crate that does the I/O: it feeds inputs to the master and carries out the effects. The *registry* is the state that
//! all masters replicate.
//!
//! | folder | contents |
//! |---|---|
//! | `state` | the registry, configuration, inputs and effects, ids, timers, plain records |
//! | `allocation` | offers, the allocator, quota, holds for waiting work, revocable resources |
//! | `cluster` | the life cycles of agents, frameworks, tasks and executors |
//! | `calls` | scheduler and operator calls, authorization, read-only views |
//!
//! Each folder imports only itself and those above it in this table.
//!
//! *Durable before visible*: only `Input::Committed` changes the registry, and a change is not announced before it is
//! committed. See `master/ARCHITECTURE.md`.

/// Authorization: the permissions that calls require.
pub mod access {
    pub use crate::calls::authorization::{
        ALL, AuthError, METHODS, Permissions, RequiredPermission, WITHOUT_CREDENTIAL, check_owners, covers, is_held,
        method, operator_permission, permit, right_name, user_of,
    };
}
mod allocation;
mod calls;
mod cluster;
#[cfg(test)]
#[allow(clippy::disallowed_methods, clippy::disallowed_types)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod invariants;
mod master;
pub mod metrics;
mod state;
#[cfg(test)]
mod tests;

pub use allocation::allocator;
pub use allocation::waiting::{Stall, StallKind};
pub use calls::view;
pub use master::Master;
pub use proffer_proto::Rejection;
pub use state::at_share::{ReachedShare, SharedLimit};
pub use state::caller::{Caller, TaskScope};
pub use state::config::{Config, LEVEL, PlantedBug};
pub use state::effect::{Answer, Effect, Effects};
pub use state::input::{ConnectionId, Dialect, Input, ProposalId, QuotaCall, ReadId, RequestId, StreamId};
pub use state::registry::{
    Access, OWNED_PREFIX, REMOVED_MEMBERS_MAX, RegistrySnapshot, WEIGHT_DEFAULT, is_past_retention, spend,
};
pub use state::time::Timestamp;
