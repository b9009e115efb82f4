//! What the master logs: as its settings say, or more for a while.
//!
//! Level 0 is what the settings say. Level 1 adds what developers log of Proffer's own parts (`debug`), level 2 everything (`trace`).

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt;

use crate::config::{Config, LogFormat};

/// The highest level.
pub(crate) const LEVEL_MAX: u32 = 2;

/// The log of this process; empty where another program set it up.
static LOG: OnceLock<Log> = OnceLock::new();

struct Log {
    configured: String,
    filter: Box<dyn Fn(EnvFilter) -> bool + Send + Sync>,
    now: Mutex<Now>,
}

#[derive(Clone, Copy, Default)]
struct Now {
    level: u32,
    /// How often the level was set: who set it last decides when it ends.
    changes: u64,
}

/// Begins to log to standard error.
pub(crate) fn start(config: &Config) {
    let lines = fmt()
        .with_env_filter(EnvFilter::new(&config.log_level))
        .with_writer(io::stderr);
    // A program that has set up logging before keeps it.
    let filter: Option<Box<dyn Fn(EnvFilter) -> bool + Send + Sync>> = match config.log_format {
        LogFormat::Text => {
            let lines = lines.with_ansi(false).with_filter_reloading();
            let handle = lines.reload_handle();
            let is_ours = lines.try_init().is_ok();
            is_ours.then(|| Box::new(move |filter| handle.reload(filter).is_ok()) as _)
        }
        LogFormat::Json => {
            let lines = lines.json().flatten_event(true).with_filter_reloading();
            let handle = lines.reload_handle();
            let is_ours = lines.try_init().is_ok();
            is_ours.then(|| Box::new(move |filter| handle.reload(filter).is_ok()) as _)
        }
    };
    if let Some(filter) = filter {
        let log = Log {
            configured: config.log_level.clone(),
            filter,
            now: Mutex::default(),
        };
        // Only the first log of a process is taken, so there is no other.
        let _ = LOG.set(log);
    }
}

/// The level at which this process logs now.
pub(crate) fn level() -> u32 {
    LOG.get().map_or(0, |log| log.now.lock().level)
}

/// The log of this process was not set up by the master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the program around this master decides what is logged")]
pub(crate) struct Foreign;

/// Sets the level for some time; then the settings hold again.
///
/// # Errors
/// The log is not the master's.
pub(crate) fn set_level(level: u32, duration: Duration) -> Result<(), Foreign> {
    let log = LOG.get().ok_or(Foreign)?;
    let change = log.change(level).ok_or(Foreign)?;
    tracing::info!(
        level,
        duration_s = duration.as_secs_f64(),
        "the logging level is changed"
    );
    if level > 0 {
        tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            if log.now.lock().changes == change {
                log.change(0);
                tracing::info!("the logging level is that of the settings again");
            }
        });
    }
    Ok(())
}

impl Log {
    /// Says how many changes there were then.
    fn change(&self, level: u32) -> Option<u64> {
        let mut now = self.now.lock();
        if !(self.filter)(EnvFilter::new(directives(&self.configured, level))) {
            return None;
        }
        *now = Now {
            level,
            changes: now.changes + 1,
        };
        Some(now.changes)
    }
}

fn directives(configured: &str, level: u32) -> String {
    match level {
        0 => configured.to_owned(),
        1 => format!("{configured},proffer=debug"),
        _ => format!("{configured},proffer=trace"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_level_adds_to_the_settings() {
        assert_eq!(directives("info,raft=debug", 0), "info,raft=debug");
        assert_eq!(directives("info,raft=debug", 1), "info,raft=debug,proffer=debug");
        assert_eq!(directives("warn", 2), "warn,proffer=trace");
    }
}
