//! Files as a source and as a sink.

mod arrivals;
#[cfg(feature = "parquet")]
mod convert;
mod copies;
mod fingerprint;
#[cfg(feature = "parquet")]
mod footer;
mod identity;
mod lines;
mod located;
mod packed;
#[cfg(feature = "parquet")]
mod pages;
#[cfg_attr(not(feature = "parquet"), path = "without_parquet.rs")]
mod parquet;
mod partition;
mod pattern;
mod sink;
mod source;
mod staged;
#[cfg(test)]
mod tests;

#[cfg(feature = "parquet")]
pub(crate) use self::parquet::parquet_fields;
pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
