//! Answers to those who read. They are written from a [`View`] of the cluster, outside the driver's thread and two at a
//! time.
//!
//! A long answer is never in memory as a whole: it is written piece by piece, as its reader takes it. Readers of equal
//! visibility who ask for the same before an answer begins share it. Each piece is written once for all who read at about the same speed.
//! So a hundred readers cost little more than a few, and a slow one delays nobody.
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
