//! The main loop of a worker pool. It subscribes to the masters, and serves the requests of the *client*, the program
//! on standard input and output.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_proto::v1::FrameworkInfo;
use proffer_sdk::{CallError, Driver, Options, RunError, Sender};
use tokio::sync::oneshot;

use crate::config::Config;
use crate::event::Event;
use crate::held_offers::HeldOffers;
use crate::pool::{Effect, Input, Millis, Pool, Settings};
use crate::scheduler::{Message, PoolScheduler};
use crate::stdio::{self, BACKLOG_BYTES_MAX, InputEnd, Output};
use crate::{platform, recovery};

/// The failover timeout of a pool without `recover`: its workers survive a crash or disconnection this long.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// At exit, how long the pool waits for the masters to confirm, and then for the client to read the last events.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(200);

/// The reason that a pool has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Masters(#[from] CallError),
    #[error("another pool with the same name and role has taken over the workers")]
    Replaced,
    #[error("the masters removed the pool's framework and killed its workers")]
    Removed,
    #[error(transparent)]
    Rejected(RunError),
    #[error(
        "the pool's teardown timed out: no leading master responded; the masters stop the workers after the failover \
         timeout"
    )]
    ExitTimeout,
    #[error("the pool's client reads too slowly: it left more than {} MiB of events unread", BACKLOG_BYTES_MAX >> 20)]
    Overflow,
}

/// Runs a pool on standard input and output. When `interrupt` completes, the pool exits as it does at the end of input.
///
/// # Errors
/// Any error is also sent to the client as a fatal event.
pub async fn run(config: Config, interrupt: impl Future<Output = ()>) -> Result<(), Error> {
    let output = Output::start(io::stdout());
    let result = serve(&config, &output, interrupt).await;
    if let Err(error) = &result {
        output.send(&fatal(error));
    }
    let _ = tokio::time::timeout(EXIT_TIMEOUT, output.flush()).await;
    match output.has_overflowed() {
        true => Err(Error::Overflow),
        false => result,
    }
}

/// Reports a failure before [`run`] to the client.
pub fn report_fatal(error: &impl ToString) {
    // The caller also prints the error to standard error.
    let _ = io::stdout().write_all(&fatal(error).encode());
}

fn fatal(error: &impl ToString) -> Event {
    Event::Error {
        message: error.to_string(),
        fatal: true,
    }
}

async fn serve(config: &Config, output: &Output, interrupt: impl Future<Output = ()>) -> Result<(), Error> {
    let mut framework = framework(config);
    match config.recover {
        Some(_) => recovery::enable_takeover(config, &mut framework).await?,
        // Fail early if there is no leading master, because the SDK's driver would search for one forever.
        None => drop(config.operator().get_master().await?),
    }
    let pool = Arc::new(Mutex::new(Pool::new(Settings {
        name: framework.name.clone(),
        nonce: uuid::Uuid::new_v4().simple().to_string()[..8].to_owned(),
        role: framework.roles.concat(),
        user: config.user.clone(),
        elastic: config.elastic,
        elastic_notice: config.elastic_notice,
        spread: config.spread,
        revocable: config.revocable,
        recover: config.recover.is_some(),
        drain_timeout: config.drain_timeout.as_millis() as Millis,
    })));
    let scheduler = PoolScheduler {
        pool: pool.clone(),
        output: output.clone(),
        config: config.clone(),
        held: HeldOffers::default(),
        in_flight: None,
    };
    let mut options = Options::new(config.masters.clone(), framework).tick(TICK);
    options.suppressed_roles = options.framework.roles.clone();
    let driver = Driver::new(scheduler, options);
    let sender = driver.sender();
    let result = tokio::select! {
        result = driver.run() => result.map(drop).map_err(classify),
        () = forward(&sender, &pool, output, interrupt) => Err(Error::ExitTimeout),
        () = closed(&pool) => Err(Error::ExitTimeout),
    };
    if let Err(error @ (Error::Removed | Error::Rejected(_))) = &result {
        for effect in pool.lock().abort(&error.to_string()) {
            if let Effect::Emit(event) = effect {
                output.send(&event);
            }
        }
    }
    result
}

fn framework(config: &Config) -> FrameworkInfo {
    let framework = config.framework.clone().gpus();
    let framework = framework.failover_timeout(config.recover.unwrap_or(FAILOVER_TIMEOUT));
    if !config.revocable {
        return framework.build();
    }
    // Ports may be all the regular resources that a worker needs, which is less than the masters' minimum offer.
    let role = framework.clone().build().roles.concat();
    let framework = framework.revocable().minimum(role, &[]);
    framework.expect("an empty list has no invalid amount").build()
}

fn classify(error: RunError) -> Error {
    match error {
        error if error.is_replaced() => Error::Replaced,
        error if error.is_removed() => Error::Removed,
        error => Error::Rejected(error),
    }
}

/// Forwards requests until the client is gone. Returns only if the pool has still not subscribed some time after that.
async fn forward(sender: &Sender<Message>, pool: &Mutex<Pool>, output: &Output, interrupt: impl Future<Output = ()>) {
    let deliver = async |requests| {
        let (in_flight, applied) = oneshot::channel();
        // Sending fails only after the driver has returned.
        drop(sender.send(Message::Requests(requests, in_flight)));
        drop(applied.await);
    };
    let wait_for_hangup = || platform::wait_for_hangup(io::stdin());
    let has_waited = tokio::select! {
        end = stdio::forward_requests(io::stdin(), wait_for_hangup, EXIT_TIMEOUT, deliver) => end == InputEnd::TimedOut,
        () = interrupt => false,
        () = output.broken() => false,
    };
    drop(sender.send(Message::Input(Input::Hangup)));
    if !has_waited {
        tokio::time::sleep(EXIT_TIMEOUT).await;
    }
    let is_ready = pool.lock().is_ready();
    if is_ready {
        std::future::pending().await
    }
}

/// Returns some time after the pool has closed. The driver would retry the teardown forever.
async fn closed(pool: &Mutex<Pool>) {
    while !pool.lock().is_closed() {
        tokio::time::sleep(TICK).await;
    }
    tokio::time::sleep(EXIT_TIMEOUT).await;
}
