//! Log setup, and temporary changes of the log level.
//!
//! Level 0 is the configured filter. Level 1 adds `debug` for Proffer's crates, and level 2 adds `trace`.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt;

use crate::config::{Config, LogFormat};

pub(crate) const LEVEL_MAX: u32 = 2;

/// The process's logger. Empty if an embedding program installed its own.
static LOG: OnceLock<Log> = OnceLock::new();

struct Log {
    configured: String,
    filter: Box<dyn Fn(EnvFilter) -> bool + Send + Sync>,
    current: Mutex<CurrentLevel>,
}

#[derive(Clone, Copy, Default)]
struct CurrentLevel {
    level: u32,
    /// Counts level changes, so that only the latest change's timer resets the level.
    changes: u64,
}

/// Starts logging to standard error.
pub(crate) fn start(config: &Config) {
    let subscriber = fmt()
        // Reporting a failed write, as on a full disk, would panic.
        .log_internal_errors(false)
        .with_env_filter(EnvFilter::new(&config.log_level))
        .with_writer(io::stderr);
    // An embedding program keeps the logger that it installed.
    let filter: Option<Box<dyn Fn(EnvFilter) -> bool + Send + Sync>> = match config.log_format {
        LogFormat::Text => {
            let subscriber = subscriber.with_ansi(false).with_filter_reloading();
            let handle = subscriber.reload_handle();
            let is_installed = subscriber.try_init().is_ok();
            is_installed.then(|| Box::new(move |filter| handle.reload(filter).is_ok()) as _)
        }
        LogFormat::Json => {
            let subscriber = subscriber.json().flatten_event(true).with_filter_reloading();
            let handle = subscriber.reload_handle();
            let is_installed = subscriber.try_init().is_ok();
            is_installed.then(|| Box::new(move |filter| handle.reload(filter).is_ok()) as _)
        }
    };
    if let Some(filter) = filter {
        let log = Log {
            configured: config.log_level.clone(),
            filter,
            current: Mutex::default(),
        };
        // Cannot fail: only the first logger of a process is installed.
        let _ = LOG.set(log);
    }
}

pub(crate) fn level() -> u32 {
    LOG.get().map_or(0, |log| log.current.lock().level)
}

/// The master did not install the process's logger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the log level is controlled by the program that embeds this master")]
pub(crate) struct ExternalLogger;

/// Sets the level for `duration`, then restores the configured filter.
///
/// # Errors
/// The master did not install the logger.
pub(crate) fn set_level(level: u32, duration: Duration) -> Result<(), ExternalLogger> {
    let log = LOG.get().ok_or(ExternalLogger)?;
    let change = log.change(level).ok_or(ExternalLogger)?;
    tracing::info!(level, duration_s = duration.as_secs_f64(), "changed the log level");
    if level > 0 {
        tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            if log.current.lock().changes == change {
                log.change(0);
                tracing::info!("restored the configured log level");
            }
        });
    }
    Ok(())
}

impl Log {
    /// Sets the level, and returns the sequence number of the change.
    fn change(&self, level: u32) -> Option<u64> {
        let mut current = self.current.lock();
        if !(self.filter)(EnvFilter::new(directives(&self.configured, level))) {
            return None;
        }
        *current = CurrentLevel {
            level,
            changes: current.changes + 1,
        };
        Some(current.changes)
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
