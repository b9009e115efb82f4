//! Apache Kafka, and servers that speak its protocol: topics as a source, and a topic as a sink that shows each epoch
//! once.
//!
//! On each worker the client library has a thread of its own ([`reader`], [`writer`]). The worker's thread decodes and
//! encodes. Nothing outside this module uses the library.
//!
//! ```text
//! topic/partition ──▶ reader: fetches ahead, within bounds ──▶ split: rows ──▶ dataflow
//! dataflow ──▶ sink: records ──▶ writer: the transaction of the epoch ──▶ prepared, then named in the snapshot ──▶ committed
//! ```

mod append_times;
mod cluster;
mod columns;
mod position;
mod reader;
mod sink;
mod source;
mod sweep;
mod transactions;
mod tunnel;
mod writer;

pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
