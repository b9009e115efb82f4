//! The `socket` connector: lines over TCP and Unix sockets. The source cannot replay lines after a restart, and the
//! sink has no two-phase commit.

mod sink;
mod source;
#[cfg(test)]
mod tests;

pub(super) use self::sink::SinkConfig;
pub(super) use self::source::SourceConfig;
