//! The `http` connector: a source that accepts POST requests, a sink that sends them, and lookup tables.

mod client;
mod lookup;
mod sink;
mod source;
#[cfg(test)]
mod tests;
mod url_template;

pub(super) use self::lookup::LookupConfig;
pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
