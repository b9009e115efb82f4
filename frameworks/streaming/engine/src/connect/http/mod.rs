//! The `http` connector: a source that accepts POST requests, and a sink that sends them.

mod sink;
mod source;
#[cfg(test)]
mod tests;

pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
