//! The master as a process: its settings, its log, its signals, and its start with a new key.

use anyhow::Context as _;
use proffer_settings::Effective;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::config::{self, Args, Config};
use crate::logging;
use crate::server::Server;

/// Runs a master until SIGTERM or SIGINT.
///
/// # Errors
/// A setting is wrong, the master cannot start, or it cannot go on.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    // sled has no setting for the modes of its files.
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

/// Each agent takes an open file, and shells allow 1,024 unless a program asks for more.
fn allow_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
}

fn run(args: Args) -> anyhow::Result<()> {
    let origins = args.origins.clone();
    let mut config = Config::from_args(args)?;
    logging::start(&config);
    for Effective { name, value, from } in origins.settings().iter().filter(|setting| setting.from != "default") {
        tracing::info!(name, value, from, "setting");
    }
    allow_open_files();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(async {
        let mut signals = Signals::listen().context("cannot listen for signals")?;
        loop {
            let mut server = Server::start(config.clone()).await?;
            let restart = server.restart_wanted();
            tokio::select! {
                result = server.failed() => return result,
                signal = signals.next() => {
                    tracing::info!(signal, "stopping");
                    return server.stop().await;
                }
                () = restart => {}
            }
            config.listen = server.address();
            server.stop().await?;
        }
    })
}

struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    fn listen() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
