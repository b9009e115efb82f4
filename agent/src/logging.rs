//! What the agent logs: as much as its settings say, or more for a while if an operator asks for it.
//!
//! Level 0 is what the settings say. Level 1 adds what Proffer's own parts log for developers (`debug`), level 2 all of it (`trace`).

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;

use crate::config::{Args, LogFormat};

/// The highest level.
pub(crate) const LEVEL_MAX: u32 = 2;

/// Takes another filter; whether it could.
type Reload = Box<dyn Fn(EnvFilter) -> bool + Send + Sync>;

/// The log of this process; none if a program around the agent made it.
static LOG: OnceLock<Log> = OnceLock::new();

struct Log {
    configured: String,
    reload: Reload,
    level: Mutex<Level>,
}

#[derive(Clone, Copy, Default)]
struct Level {
    now: u32,
    /// How often it was set: only the latest request decides when it ends.
    changes: u64,
}

/// Begins to log to standard error.
pub(crate) fn start(args: &Args) {
    let lines = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(&args.log_level))
        .with_writer(io::stderr);
    // Whoever embeds the agent may have set up logging already.
    let reload: Option<Reload> = match args.log_format {
        LogFormat::Text => {
            let lines = lines.with_ansi(rustix::termios::isatty(io::stderr()));
            let lines = lines.with_filter_reloading();
            let handle = lines.reload_handle();
            let started = lines.try_init();
            started
                .ok()
                .map(|()| Box::new(move |filter| handle.reload(filter).is_ok()) as Reload)
        }
        LogFormat::Json => {
            let lines = lines.json().with_filter_reloading();
            let handle = lines.reload_handle();
            let started = lines.try_init();
            started
                .ok()
                .map(|()| Box::new(move |filter| handle.reload(filter).is_ok()) as Reload)
        }
    };
    if let Some(reload) = reload {
        let _first = LOG.set(Log {
            configured: args.log_level.clone(),
            reload,
            level: Mutex::default(),
        });
    }
}

/// The level now.
pub(crate) fn level() -> u32 {
    LOG.get().map_or(0, |log| log.level.lock().now)
}

/// Sets the level for some time; whether that is the agent's to do.
pub(crate) fn set_level(level: u32, duration: Duration) -> bool {
    let Some((log, change)) = LOG.get().and_then(|log| Some((log, log.change(level)?))) else {
        return false;
    };
    tracing::info!(level, seconds = duration.as_secs_f64(), "the logging level was changed");
    tokio::spawn(async move {
        tokio::time::sleep(duration).await;
        let is_latest = log.level.lock().changes == change;
        if is_latest && log.change(0).is_some() {
            tracing::info!("the logging level is that of the settings again");
        }
    });
    true
}

impl Log {
    /// The number of the change.
    fn change(&self, now: u32) -> Option<u64> {
        let mut level = self.level.lock();
        let more = ["", ",proffer=debug", ",proffer=trace"].get(now as usize)?;
        let filter = EnvFilter::new(format!("{}{more}", self.configured));
        (self.reload)(filter).then(|| {
            let changes = level.changes + 1;
            *level = Level { now, changes };
            changes
        })
    }
}
