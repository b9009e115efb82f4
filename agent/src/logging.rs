//! Logging setup, and temporary changes of the log level by operators.
//!
//! Level 0 is the configured filter. Level 1 adds `debug` for Proffer's own crates, and level 2 adds `trace`.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;

use crate::config::{Args, LogFormat};

pub(crate) const LEVEL_MAX: u32 = 2;

/// Installs a new filter, and returns true on success.
type Reload = Box<dyn Fn(EnvFilter) -> bool + Send + Sync>;

/// The logging state. It is unset if a program that embeds the agent has set up logging itself.
static LOG: OnceLock<Log> = OnceLock::new();

struct Log {
    configured: String,
    reload: Reload,
    level: Mutex<Level>,
}

#[derive(Clone, Copy, Default)]
struct Level {
    current: u32,
    /// The number of level changes so far. Each change starts a timer that resets the level, and only the timer of the
    /// latest change may do so.
    changes: u64,
}

pub(crate) fn start(args: &Args) {
    let subscriber = tracing_subscriber::fmt()
        // Reporting a failed write, as on a full disk, would panic.
        .log_internal_errors(false)
        .with_env_filter(EnvFilter::new(&args.log_level))
        .with_writer(io::stderr);
    let (started, reload): (_, Reload) = match args.log_format {
        LogFormat::Text => {
            let subscriber = subscriber.with_ansi(rustix::termios::isatty(io::stderr()));
            let subscriber = subscriber.with_filter_reloading();
            let handle = subscriber.reload_handle();
            (
                subscriber.try_init(),
                Box::new(move |filter| handle.reload(filter).is_ok()),
            )
        }
        LogFormat::Json => {
            let subscriber = subscriber.json().with_filter_reloading();
            let handle = subscriber.reload_handle();
            (
                subscriber.try_init(),
                Box::new(move |filter| handle.reload(filter).is_ok()),
            )
        }
    };
    // A program that embeds the agent may have set up logging already.
    if started.is_ok() {
        let _result = LOG.set(Log {
            configured: args.log_level.clone(),
            reload,
            level: Mutex::default(),
        });
    }
}

pub(crate) fn level() -> u32 {
    LOG.get().map_or(0, |log| log.level.lock().current)
}

/// Sets the level for `duration`. Returns false if the agent does not control logging.
pub(crate) fn set_level(level: u32, duration: Duration) -> bool {
    let Some((log, change)) = LOG.get().and_then(|log| Some((log, log.change(level)?))) else {
        return false;
    };
    tracing::info!(level, seconds = duration.as_secs_f64(), "the logging level was changed");
    tokio::spawn(async move {
        tokio::time::sleep(duration).await;
        let is_latest = log.level.lock().changes == change;
        if is_latest && log.change(0).is_some() {
            tracing::info!("the logging level was reset to the configured one");
        }
    });
    true
}

impl Log {
    /// Applies a level. Returns the new value of `Level::changes`, or `None` on failure.
    fn change(&self, current: u32) -> Option<u64> {
        let mut level = self.level.lock();
        let extra_directives = ["", ",proffer=debug", ",proffer=trace"].get(current as usize)?;
        let filter = EnvFilter::new(format!("{}{extra_directives}", self.configured));
        (self.reload)(filter).then(|| {
            let changes = level.changes + 1;
            *level = Level { current, changes };
            changes
        })
    }
}
