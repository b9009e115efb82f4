//! Deprecated aliases of released items. The modules that released them re-export them.

#![allow(missing_docs, reason = "the deprecation note names the replacement")]

use crate::access::Grants;
use crate::resources::{Entry, Resources};

impl Grants {
    #[deprecated(note = "renamed to `user_rejection`")]
    pub fn user_refusal(&self, caller: &str, field: &str, user: &str) -> crate::Rejection {
        self.user_rejection(caller, field, user)
    }
}

impl Entry {
    #[deprecated(note = "renamed to `is_indivisible`")]
    pub fn is_whole(&self) -> bool {
        self.is_indivisible()
    }
}

impl Resources {
    #[deprecated(note = "renamed to `to_non_revocable`")]
    pub fn to_firm(self) -> Self {
        self.to_non_revocable()
    }
}

/// Defines deprecated functions that call their successors.
macro_rules! forward {
    ($note:literal; $($name:ident($($argument:ident: $type:ty),*) -> $result:ty = $successor:path;)*) => {$(
        #[doc = concat!("Use [`", stringify!($successor), "`].")]
        #[deprecated(note = $note)]
        pub fn $name($($argument: $type),*) -> $result {
            $successor($($argument),*)
        }
    )*};
}

/// Moved to [`proffer_errors`].
pub mod causes {
    use std::error::Error;

    forward! {
        "moved to `proffer_errors`";
        with_causes(error: &dyn Error) -> String = proffer_errors::with_causes;
        with_causes_of(text: impl Into<String>, error: &dyn Error) -> String = proffer_errors::append_causes;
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

    forward! {
        "moved to `proffer_parsers`";
        listening_address(text: &str) -> Result<SocketAddr, String> = proffer_parsers::listening_address;
        duration(text: &str) -> Result<Duration, String> = proffer_parsers::duration;
        longer_than_zero(text: &str) -> Result<Duration, String> = proffer_parsers::longer_than_zero;
        duration_or_none(text: &str) -> Result<Option<Duration>, String> = proffer_parsers::duration_or_none;
        duration_or_forever(text: &str) -> Result<Duration, String> = proffer_parsers::duration_or_forever;
        seconds_or_forever(text: &str) -> Result<f64, String> = proffer_parsers::seconds_or_forever;
        whole_seconds(text: &str) -> Result<u32, String> = proffer_parsers::whole_seconds;
        log_level(text: &str, is_filter: impl FnOnce(&str) -> bool) -> Result<String, String> = proffer_parsers::log_level;
    }
}

/// Moved to [`proffer_units`].
pub mod utc {
    use std::time::{Duration, SystemTime};

    forward! {
        "moved to `proffer_units`";
        now() -> Duration = proffer_units::unix_time::now;
        since_1970(time: SystemTime) -> Duration = proffer_units::unix_time::from_system_time;
        milliseconds(duration: Duration) -> i64 = proffer_units::unix_time::milliseconds;
        show(seconds: i64) -> String = proffer_units::format_timestamp;
    }
}

/// Moved to [`proffer_files::atomic`].
pub mod whole_file {
    use std::io;
    use std::path::Path;

    forward! {
        "moved to `proffer_files`";
        write_whole(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> = proffer_files::atomic::write_atomically;
        write_durably(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> = proffer_files::atomic::write_durably;
        write_secretly(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> = proffer_files::atomic::write_private;
    }
}
