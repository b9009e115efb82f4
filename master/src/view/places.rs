//! What takes long is done by threads of its own, two at a time.

use std::sync::LazyLock;

use http::StatusCode;
use proffer_http::Refusal;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Two are enough to keep readers served; more would take processors from the cluster's own work.
pub(super) const PLACES: usize = 2;

static FREE: Semaphore = Semaphore::const_new(PLACES);

/// Where processors are short, offers and launches get nine times as much of them as readers do.
const NICENESS: i32 = 10;

/// Only its threads for blocking work are used. They end when nobody reads.
static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    let threads = Builder::new_current_thread()
        .thread_name("readers")
        .on_thread_start(give_way)
        .build();
    threads.expect("a runtime without drivers needs nothing of the system")
});

fn give_way() {
    // Relative to the process, not to the spawning thread, whose priority may be lowered already.
    let niceness = rustix::process::getpriority_process(Some(rustix::process::getpid())).unwrap_or_default() + NICENESS;
    // On Linux this is the priority of one thread. Answers are written without it too.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), niceness);
}

/// The right to do something that takes long.
#[derive(Debug)]
pub struct Place {
    /// The semaphore is never closed.
    _permit: Option<SemaphorePermit<'static>>,
}

/// Waits for a place.
pub async fn place() -> Place {
    Place {
        _permit: FREE.acquire().await.ok(),
    }
}

impl Place {
    /// Does what takes long.
    ///
    /// # Errors
    /// It panicked.
    pub async fn work<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
        let done = THREADS.spawn_blocking(work).await;
        done.map_err(|_| failed())
    }
}

/// Frees what is large on a thread of the readers. A million allocations would hold up one that serves agents.
pub fn discard(large: Option<impl Send + 'static>) {
    if let Some(large) = large {
        THREADS.spawn_blocking(move || drop(large));
    }
}

/// Something panicked.
pub(super) fn failed() -> Refusal {
    let text = "the master failed to write the answer; its log says more";
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}
