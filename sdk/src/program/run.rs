//! The main loop of a scheduler's process, from start-up to SIGTERM.

use std::io::IsTerminal as _;
use std::path::Path;

use proffer_files::atomic::write_atomically;
use tracing_subscriber::EnvFilter;

use super::{Args, Ended, Error, Program, Standby, listen};
use crate::platform::ShutdownSignals;

impl Args {
    /// Runs a program until SIGTERM or SIGINT, or until its scheduler stops. Its tasks keep running unless the
    /// scheduler tears the framework down.
    ///
    /// Starts a Tokio runtime, and logs to stderr unless logging is already set up.
    ///
    /// # Errors
    /// Fails if the program cannot start or hits a fatal error.
    pub fn run<P: Program>(&self, program: P) -> Result<(), P::Error> {
        let config = self.config();
        main(self, async { Ok(listen(config, program).await?) })
    }
}

/// Like [`Args::run`], for a program that creates its own [`Standby`]. The future runs inside the runtime.
///
/// # Errors
/// Fails if the program cannot start or hits a fatal error.
pub fn main<P: Program>(
    args: &Args,
    standby: impl Future<Output = Result<Standby<P>, P::Error>>,
) -> Result<(), P::Error> {
    start_logging(&args.log_level);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let standby = async {
        args.master
            .check_single_cluster()
            .await
            .map_err(Error::DifferentClusters)?;
        standby.await
    };
    runtime
        .map_err(Error::Start)?
        .block_on(run(args.address_file.as_deref(), standby))
}

/// Logs to stderr with the given level or filter directives, unless logging is already set up.
pub fn start_logging(log_level: &str) {
    let _ = tracing_subscriber::fmt()
        // Reporting a failed write, as on a full disk, would panic.
        .log_internal_errors(false)
        .with_env_filter(EnvFilter::new(log_level))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .try_init();
}

/// Alternates between standby and active until SIGTERM or SIGINT, or until the scheduler stops. If `address_file` is
/// given, writes the control port's address to it once the port is listening.
///
/// # Errors
/// Fails if the program cannot start or hits a fatal error.
pub async fn run<P: Program>(
    address_file: Option<&Path>,
    standby: impl Future<Output = Result<Standby<P>, P::Error>>,
) -> Result<(), P::Error> {
    let mut signals = ShutdownSignals::new().map_err(Error::Start)?;
    let mut standby = standby.await?;
    if let Some(path) = address_file {
        let written = write_atomically(path, standby.control().to_string());
        written.map_err(|source| Error::AddressFile {
            path: path.to_owned(),
            source,
        })?;
    }
    loop {
        let mut handle = tokio::select! {
            elected = standby.lead() => elected?,
            () = signals.recv() => return Ok(()),
        };
        let ended = tokio::select! {
            ended = handle.ended() => ended,
            () = signals.recv() => return handle.stop().await,
        };
        standby = match ended {
            Ended::Stopped => return Ok(()),
            Ended::Replaced(standby) => {
                tracing::warn!("another scheduler of this name has become active; switching to standby");
                standby
            }
            Ended::Removed(standby) => standby,
            Ended::Failed(error) => return Err(error),
        };
    }
}
