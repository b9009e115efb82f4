//! Clients that poll the whole cluster state, as dashboards do.
//!
//! Real pollers run on other machines. To take little CPU, these use a low-priority thread and let the kernel discard
//! the data.

use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_tests::credential;
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// The size of one discarded read.
const READ_BYTES: usize = 256 << 10;

/// The same as for the master's reader threads.
const NICENESS: i32 = 10;

static THREAD: LazyLock<Runtime> = LazyLock::new(|| {
    let give_way = || {
        let _ = rustix::process::nice(NICENESS);
    };
    let mut thread = Builder::new_multi_thread();
    let thread = thread
        .worker_threads(1)
        .thread_name("pollers")
        .on_thread_start(give_way);
    thread.enable_all().build().expect("a thread can be started")
});

/// The endpoint to poll.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Endpoint {
    /// GET_STATE with this content type.
    Call(&'static str),
    /// `/state`.
    Page,
}

/// Parameters of the pollers.
#[derive(Debug, Clone)]
pub(crate) struct Polling {
    /// The leader's `host:port`.
    pub(crate) address: String,
    pub(crate) pollers: usize,
    /// The poll interval of each client.
    pub(crate) every: Duration,
    pub(crate) asked: Endpoint,
}

/// Measurements of one complete response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Polled {
    pub(crate) ms: f64,
    pub(crate) bytes: usize,
}

/// Running clients.
pub(crate) struct Pollers {
    running: JoinSet<anyhow::Result<()>>,
    polled: Arc<Mutex<Vec<Polled>>>,
}

impl Pollers {
    /// Starts the clients at staggered times.
    pub(crate) fn start(polling: &Polling) -> Self {
        let polled: Arc<Mutex<Vec<Polled>>> = Arc::default();
        let mut running = JoinSet::new();
        for poller in 0..polling.pollers {
            let (polling, polled) = (polling.clone(), polled.clone());
            let poll = async move {
                let wait = polling.every.mul_f64(poller as f64 / polling.pollers as f64);
                let mut turns = tokio::time::interval_at(tokio::time::Instant::now() + wait, polling.every);
                turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
                loop {
                    turns.tick().await;
                    let answer = ask(&polling).await?;
                    polled.lock().unwrap_or_else(PoisonError::into_inner).push(answer);
                }
            };
            running.spawn_on(poll, THREAD.handle());
        }
        Pollers { running, polled }
    }

    /// Stops the clients, and returns their measurements.
    pub(crate) fn stop(mut self) -> anyhow::Result<Vec<Polled>> {
        while let Some(ended) = self.running.try_join_next() {
            ended.context("a poller panicked")??;
        }
        Ok(std::mem::take(
            &mut *self.polled.lock().unwrap_or_else(PoisonError::into_inner),
        ))
    }
}

/// Sends this many concurrent requests.
pub(crate) async fn at_once(polling: &Polling, count: usize) -> anyhow::Result<Vec<Polled>> {
    let mut asked = JoinSet::new();
    for _ in 0..count {
        let polling = polling.clone();
        asked.spawn_on(async move { ask(&polling).await }, THREAD.handle());
    }
    asked.join_all().await.into_iter().collect()
}

async fn ask(polling: &Polling) -> anyhow::Result<Polled> {
    let began = Instant::now();
    let (line, media_type, call) = match polling.asked {
        Endpoint::Call(media_type) => ("POST /api/v1", media_type, r#"{"type":"GET_STATE"}"#),
        Endpoint::Page => ("GET /state", "application/json", ""),
    };
    let request = format!(
        "{line} HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {}\r\nconnection: close\r\n\
         content-type: application/json\r\naccept: {media_type}\r\ncontent-length: {}\r\n\r\n{call}",
        polling.address,
        credential::token(&polling.address).unwrap_or_default(),
        call.len()
    );
    let mut socket = TcpStream::connect(&polling.address).await?;
    socket.write_all(request.as_bytes()).await?;
    let mut read = vec![0; READ_BYTES];
    let mut bytes = socket.read(&mut read).await?;
    ensure!(read.starts_with(b"HTTP/1.1 200"), "the state was refused");
    loop {
        let discard = || Ok(recv(&socket, &mut read[..], RecvFlags::TRUNC)?.1);
        let more = socket.async_io(Interest::READABLE, discard).await?;
        if more == 0 {
            break;
        }
        bytes += more;
    }
    Ok(Polled {
        ms: began.elapsed().as_secs_f64() * 1e3,
        bytes,
    })
}
