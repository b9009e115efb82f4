//! The control layer of the bundled schedulers: the path of a request from the HTTP API to the event loop.
//!
//! **Nothing in this module is released.** No public signature of a released crate may use it.
//!
//! A handler takes a permit, does the slow work, and then makes a [call](call()) into the event loop. Slow work
//! is parsing, planning, and asking the masters for the facts of [`Admission`]. It must stay outside the loop, where
//! it would delay all teams.

mod admission;
mod call;
pub mod local;
mod permits;
mod request_error;
mod request_id;
#[cfg(test)]
mod tests;

pub use admission::{Admission, TaskBoundsByRole, never_fits};
pub use call::{Call, call, read};
pub use permits::{Permit, Permits, tenant_of};
pub use request_error::RequestError;
pub use request_id::RequestId;
