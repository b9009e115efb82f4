//! The responses of the services scheduler.

mod changes;
mod history;
mod live_state;
mod spec;
mod status;
mod verdict;

use serde::{Deserialize, Serialize};

pub use self::changes::*;
pub use self::history::*;
pub use self::live_state::*;
pub use self::spec::*;
pub use self::status::*;

/// The details that the scheduler publishes to the masters with each service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    pub version: u64,
    pub instance_version: u64,
    #[serde(rename = "rolls")]
    pub is_rolling: bool,
    pub image: Option<String>,
    /// The ids of the volumes that its instances use.
    pub volumes: Vec<String>,
}
