//! The PostgreSQL connector.

mod catalog;
mod connection;
mod decode;
mod encode;
pub(super) mod lookup;
mod numeric;
mod replication;
mod sink;

pub(super) use self::replication::SourceConfig;
pub(super) use self::sink::SinkConfig;
