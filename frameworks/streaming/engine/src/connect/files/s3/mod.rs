//! The `files` connector for `s3://` paths. It shares its formats with local files, and its HTTP client with the
//! snapshot store. All requests run in the background, and are retried until they succeed.

mod client;
mod listing;
mod object;
mod sink;
mod source;
mod split;
mod staging;
mod task;

pub(in crate::connect) use self::sink::SinkConfig;
pub(in crate::connect) use self::source::SourceConfig;
