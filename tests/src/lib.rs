//! What the tests and benchmarks of Proffer share: the deterministic simulator and the local cluster harness.

// Tests tell why they are skipped, benchmarks their figures.
#![allow(clippy::print_stdout)]

pub mod bench;
pub mod caller;
pub mod chaos;
pub mod cluster;
pub mod credential;
pub mod faults;
pub mod fixture;
pub mod framework;
pub mod front;
pub mod host;
pub mod hosts;
pub mod http;
pub mod images;
pub mod load;
pub mod pages;
mod place;
pub mod sim;
pub mod site;
pub mod streams;
pub mod system;
pub mod teams;
pub mod vm;

use std::time::Duration;

pub use caller::Caller;
pub use cluster::Cluster;
pub use framework::{TestFramework, place};
pub use teams::Teams;

/// How long a condition is waited for before a test fails; long, because machines are busy.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Looks until a condition holds.
///
/// # Errors
/// It cannot be looked at, or does not hold in time.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let looking = async {
        while !holds().await? {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    };
    let looked = tokio::time::timeout(DEADLINE, looking).await;
    looked.map_err(|_| anyhow::anyhow!("waited for {what} in vain"))?
}
