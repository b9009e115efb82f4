//! Example programs: a web service, a load generator, and frameworks and an executor built on the SDK.

#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
pub mod load;
pub mod primes;
pub mod sleeper;
pub mod web;

use proffer_sdk::Masters;
use proffer_sdk::program::{Config, Program, listen};

/// Runs one term of a program inside another one, such as a test, without flags and signal handlers.
///
/// # Errors
/// The program fails, or another process replaces it.
pub async fn run_embedded<P: Program>(masters: Masters, name: &str, program: P) -> Result<(), P::Error> {
    let standby = listen(Config::new(masters, name), program).await?;
    standby.lead().await?.wait().await
}
