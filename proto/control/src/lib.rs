//! The responses of the bundled schedulers' control APIs. A scheduler, the `proffer` command and the masters' pages use
//! the same type, and the OpenAPI descriptions are generated from it.
//!
//! The JSON is released, but the Rust types are not. A missing field gets its default, because a client may be newer
//! than the scheduler.

pub mod changes;
pub mod jobs;
pub mod openapi;
pub mod services;
pub mod streaming;
