//! The `socket` connector: lines over TCP and Unix sockets. It has no replay and no staging.

mod sink;
mod source;
#[cfg(test)]
mod tests;

pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
