//! Released paths of items that have moved to other crates.

/// Moved to [`proffer_errors`].
pub mod causes {
    use std::error::Error;

    /// Use [`proffer_errors::with_causes`].
    #[deprecated(note = "moved to `proffer_errors::with_causes`")]
    pub fn with_causes(error: &dyn Error) -> String {
        proffer_errors::with_causes(error)
    }

    /// Use [`proffer_errors::append_causes`].
    #[deprecated(note = "moved to `proffer_errors::append_causes`")]
    pub fn with_causes_of(text: impl Into<String>, error: &dyn Error) -> String {
        proffer_errors::append_causes(text, error)
    }
}

/// Moved to [`proffer_parsers`].
pub mod settings {
    use std::net::SocketAddr;
    use std::time::Duration;

    /// Use [`proffer_parsers::OrNever`].
    #[deprecated(note = "moved to `proffer_parsers::OrNever`")]
    pub type OrNever = Option<Duration>;

    /// Use [`proffer_parsers::FOREVER`].
    #[deprecated(note = "moved to `proffer_parsers::FOREVER`")]
    pub const FOREVER: Duration = proffer_parsers::FOREVER;

    /// Use [`proffer_parsers::listening_address`].
    #[deprecated(note = "moved to `proffer_parsers::listening_address`")]
    pub fn listening_address(text: &str) -> Result<SocketAddr, String> {
        proffer_parsers::listening_address(text)
    }

    /// Use [`proffer_parsers::duration`].
    #[deprecated(note = "moved to `proffer_parsers::duration`")]
    pub fn duration(text: &str) -> Result<Duration, String> {
        proffer_parsers::duration(text)
    }

    /// Use [`proffer_parsers::longer_than_zero`].
    #[deprecated(note = "moved to `proffer_parsers::longer_than_zero`")]
    pub fn longer_than_zero(text: &str) -> Result<Duration, String> {
        proffer_parsers::longer_than_zero(text)
    }

    /// Use [`proffer_parsers::duration_or_none`].
    #[deprecated(note = "moved to `proffer_parsers::duration_or_none`")]
    pub fn duration_or_none(text: &str) -> Result<Option<Duration>, String> {
        proffer_parsers::duration_or_none(text)
    }

    /// Use [`proffer_parsers::duration_or_forever`].
    #[deprecated(note = "moved to `proffer_parsers::duration_or_forever`")]
    pub fn duration_or_forever(text: &str) -> Result<Duration, String> {
        proffer_parsers::duration_or_forever(text)
    }

    /// Use [`proffer_parsers::seconds_or_forever`].
    #[deprecated(note = "moved to `proffer_parsers::seconds_or_forever`")]
    pub fn seconds_or_forever(text: &str) -> Result<f64, String> {
        proffer_parsers::seconds_or_forever(text)
    }

    /// Use [`proffer_parsers::whole_seconds`].
    #[deprecated(note = "moved to `proffer_parsers::whole_seconds`")]
    pub fn whole_seconds(text: &str) -> Result<u32, String> {
        proffer_parsers::whole_seconds(text)
    }

    /// Use [`proffer_parsers::log_level`].
    #[deprecated(note = "moved to `proffer_parsers::log_level`")]
    pub fn log_level(text: &str, is_filter: impl FnOnce(&str) -> bool) -> Result<String, String> {
        proffer_parsers::log_level(text, is_filter)
    }
}

/// Moved to [`proffer_units`].
pub mod utc {
    use std::time::{Duration, SystemTime};

    /// Use [`proffer_units::unix_time::now`].
    #[deprecated(note = "moved to `proffer_units::unix_time::now`")]
    pub fn now() -> Duration {
        proffer_units::unix_time::now()
    }

    /// Use [`proffer_units::unix_time::from_system_time`].
    #[deprecated(note = "moved to `proffer_units::unix_time::from_system_time`")]
    pub fn since_1970(time: SystemTime) -> Duration {
        proffer_units::unix_time::from_system_time(time)
    }

    /// Use [`proffer_units::unix_time::milliseconds`].
    #[deprecated(note = "moved to `proffer_units::unix_time::milliseconds`")]
    pub fn milliseconds(duration: Duration) -> i64 {
        proffer_units::unix_time::milliseconds(duration)
    }

    /// Use [`proffer_units::format_timestamp`].
    #[deprecated(note = "moved to `proffer_units::format_timestamp`")]
    pub fn show(seconds: i64) -> String {
        proffer_units::format_timestamp(seconds)
    }
}

/// Moved to [`proffer_files::atomic`].
pub mod whole_file {
    use std::io;
    use std::path::Path;

    /// Use [`proffer_files::atomic::write_atomically`].
    #[deprecated(note = "moved to `proffer_files::atomic::write_atomically`")]
    pub fn write_whole(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        proffer_files::atomic::write_atomically(path, content)
    }

    /// Use [`proffer_files::atomic::write_durably`].
    #[deprecated(note = "moved to `proffer_files::atomic::write_durably`")]
    pub fn write_durably(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        proffer_files::atomic::write_durably(path, content)
    }

    /// Use [`proffer_files::atomic::write_private`].
    #[deprecated(note = "moved to `proffer_files::atomic::write_private`")]
    pub fn write_secretly(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        proffer_files::atomic::write_private(path, content)
    }
}
