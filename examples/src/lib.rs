//! Example programs: a web service, a load generator, and frameworks and an executor built on the SDK.

#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
pub mod load;
pub mod primes;
pub mod sleeper;
pub mod web;
