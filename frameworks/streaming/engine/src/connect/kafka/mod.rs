//! The `kafka` connector: a source of topics, and a sink with exactly-once delivery through transactions.
//!
//! On each worker, the Kafka client library runs on its own thread ([`reader`], [`writer`]), while the worker thread
//! decodes and encodes records. Nothing outside this module uses the library. Each partition is one *split* (unit of
//! input) of the source. Each *epoch*, the interval between two snapshots, is one transaction of the sink.
//!
//! ```text
//! topic/partition ──▶ reader: bounded prefetching ──▶ split: rows ──▶ dataflow
//! dataflow ──▶ sink: records ──▶ writer: the transaction of the epoch ──▶ prepared, stored in the snapshot ──▶ committed
//! ```

mod abort_stale;
mod api_versions;
mod append_times;
mod client_thread;
mod cluster;
mod key_decoder;
mod key_layout;
mod metadata_columns;
mod position;
mod reader;
mod schema_registry;
mod serializer;
mod sink;
mod source;
mod topic_limits;
mod transactions;
mod tunnel;
mod writer;

pub(crate) use self::schema_registry::{Registry, SchemaLookups};
pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
