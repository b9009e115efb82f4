//! The test harness: local clusters, the deterministic simulator, load generators and benchmark helpers.

// Tests print why they are skipped, and benchmarks print their results.
#![allow(clippy::print_stdout)]

pub mod bench;
pub mod caller;
pub mod capabilities;
pub mod capture;
pub mod chaos;
pub mod cluster;
pub mod credential;
pub mod etcd;
pub mod faults;
pub mod framework;
pub mod hosts;
pub mod http;
pub mod images;
pub mod load;
pub mod pages;
mod power_cut;
#[cfg(feature = "frameworks")]
pub mod proxies;
pub mod registry_fixture;
pub mod scheduler;
pub mod sim;
pub mod site;
#[cfg(feature = "streaming")]
pub mod soak;
#[cfg(feature = "streaming")]
pub mod streams;
pub mod system;
mod task_binaries;
pub mod teams;
pub mod vm;

use std::time::Duration;

use proffer_skip::wait::Wait;

pub use caller::Caller;
pub use cluster::Cluster;
pub use framework::{TestFramework, place};
pub use teams::Teams;

/// The timeout for waiting on a condition. It is long because test machines are busy.
pub const DEADLINE: Duration = Duration::from_secs(60);
const WAIT: Wait = Wait::up_to(DEADLINE).every_ms(20);

/// Polls until a condition holds, or fails after [`DEADLINE`].
pub async fn until(what: &str, holds: impl AsyncFnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    WAIT.until(what, holds).await
}
