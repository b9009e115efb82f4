//! The `postgres` connector: a change data capture source, an exactly-once sink, and lookup tables.

mod ca_verifier;
mod catalog;
mod connection;
mod decode;
mod encode;
pub(super) mod lookup;
mod numeric;
mod replication;
mod sink;
mod text;

pub(super) use self::replication::SourceConfig;
#[cfg(fuzzing)]
pub use self::replication::fuzzing;
pub(super) use self::sink::SinkConfig;
