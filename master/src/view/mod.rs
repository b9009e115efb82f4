//! The read path. Responses are encoded from a [`View`] of the cluster, on a pool of two threads rather than by the
//! driver.
//!
//! A large response is never fully in memory: it is encoded in chunks as the client reads. Clients with the same
//! request and visibility filter share a response if they ask before it starts, and each chunk is encoded once for all
//! that read at a similar speed. So a hundred readers cost little more than a few, and a slow one delays no others.
//!
//! [`View`]: proffer_master_core::view::View

mod answer;
mod messages;
mod outline;
mod places;
mod readers;
mod sketch;

pub use answer::SharedResponse;
pub use messages::{is_long, subscribed};
pub use outline::{Outline, Write};
pub use places::{Place, discard, place};
pub use readers::{Question, Readers};
pub use sketch::{Listed, Sketch, decode_entry, shown, shown_agents};
