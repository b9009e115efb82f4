//! The `files` connector: a source and a sink.

mod arrivals;
mod compressed;
mod copytruncate;
mod file_id;
mod fingerprint;
mod glob;
mod lines;
#[cfg_attr(not(feature = "parquet"), path = "without_parquet.rs")]
mod parquet;
#[cfg(feature = "parquet")]
mod parquet_footer;
#[cfg(feature = "parquet")]
mod parquet_pages;
#[cfg(feature = "parquet")]
mod parquet_types;
mod partition;
mod sink;
mod source;
mod source_file;
mod staged;
#[cfg(test)]
mod tests;

#[cfg(feature = "parquet")]
pub(crate) use self::parquet::parquet_fields;
pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
