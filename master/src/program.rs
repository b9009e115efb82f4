//! The master's process: settings, logging, signals and the restart after key rotation.

use anyhow::Context as _;
use proffer_settings::Effective;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{self, Args, Config};
use crate::logging;
use crate::server::Server;

/// Runs a master until SIGTERM or SIGINT.
///
/// # Errors
/// A setting is invalid, or the master fails to start or to keep running.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    // Keep all new files private through the umask, because sled (the database of the registry cache) has no option for
    // file modes.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let origins = args.origins.clone();
    let result = run(args);
    result.map_err(|error| {
        let setting = error.downcast_ref::<config::Error>().map(|error| error.setting);
        match setting.and_then(|setting| origins.place(setting)) {
            Some(place) => error.context(place),
            None => error,
        }
    })
}

/// Raises the open file limit. Each agent needs a descriptor, and the default soft limit is 1,024.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}

fn run(args: Args) -> anyhow::Result<()> {
    let origins = args.origins.clone();
    let mut config = Config::from_args(args)?;
    logging::start(&config);
    for Effective { name, value, from } in origins.settings().iter().filter(|setting| setting.from != "default") {
        tracing::info!(name, value, from, "setting");
    }
    raise_open_file_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("failed to start the runtime")?;
    runtime.block_on(async {
        let listen = |kind| signal(kind).context("failed to install signal handlers");
        let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
        loop {
            let mut server = Server::start(config.clone()).await?;
            let restart = server.restart_requested();
            let signal = tokio::select! {
                result = server.failed() => return result,
                _ = terminate.recv() => Some("SIGTERM"),
                _ = interrupt.recv() => Some("SIGINT"),
                () = restart => None,
            };
            if let Some(signal) = signal {
                tracing::info!(signal, "stopping");
                return server.stop().await;
            }
            config.listen = server.address();
            server.stop().await?;
        }
    })
}
