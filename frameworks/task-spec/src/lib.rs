//! The fields that describe a task, which services, batch jobs, streaming jobs, the pool and `proffer run` share.
//!
//! Each field has a module with its type, parser and validation. [`document`] parses a file, [`fields`] reads its maps
//! and collects the [`problems`], and [`task_info`] converts the result to the protocol's messages.

pub mod agent_metadata;
pub mod artifacts;
pub mod bounds;
pub mod constraints;
pub mod container_options;
pub mod document;
pub mod env;
pub mod fields;
pub mod files;
pub mod image;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod offer_constraints;
pub mod patterns;
pub mod problems;
pub mod resources;
pub mod rlimits;
pub mod run;
pub mod secret_text;
pub mod task_info;
pub mod task_resources;
pub mod values;
pub mod volumes;
