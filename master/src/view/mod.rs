//! The read path. Responses are encoded from a [`View`], an immutable snapshot of the cluster, on a pool of two threads
//! rather than on the master's event loop.
//!
//! A large response is never fully in memory: it is encoded in chunks as the client reads. Clients with the same
//! request and visibility filter share a response if they ask before it starts, and each chunk is encoded once for all
//! that read at a similar speed. So a hundred readers cost little more than a few, and a slow one delays no others.
//!
//! [`View`]: proffer_master_core::view::View

mod json_planner;
mod messages;
mod plan;
mod reader_pool;
mod readers;
mod shared_response;

pub use json_planner::{JsonPlanner, LazyList, agent_encoder, decode_entry, entry_encoder};
pub use messages::{is_streamed, subscribed};
pub use plan::{EntryEncoder, ResponsePlan};
pub use reader_pool::{
    PriorityPermit, ReaderPermit, drop_on_reader_pool, priority_permit, reader_permit, run_at_normal_priority,
};
pub use readers::{ReadRequest, Readers};
pub use shared_response::SharedResponse;
