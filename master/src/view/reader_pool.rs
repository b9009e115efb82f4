//! The reader pool: two low-priority threads that encode large API responses and do other expensive work for read
//! requests.
//!
//! On a busy master these threads get little CPU time. The reads that diagnose an overload therefore run at normal
//! priority, and are rate-limited instead.

use std::sync::LazyLock;

use http::StatusCode;
use proffer_http::HttpError;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, MutexGuard, Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Two threads are enough for readers. More would take CPU time from scheduling.
pub(super) const THREADS_MAX: usize = 2;

static PERMITS: Semaphore = Semaphore::const_new(THREADS_MAX);

/// The nice value that is added for the pool's threads. Under CPU contention, the master's other threads then get nine
/// times as much CPU time as a pool thread.
const NICENESS: i32 = 10;

/// Only this runtime's blocking pool is used. Its threads exit when idle.
static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    let threads = Builder::new_current_thread()
        .thread_name("readers")
        .on_thread_start(lower_priority)
        .build();
    threads.expect("building a runtime without drivers cannot fail")
});

fn lower_priority() {
    // The nice value is relative to the process, not to the spawning thread, whose priority may be lowered already.
    let niceness = rustix::process::getpriority_process(Some(rustix::process::getpid())).unwrap_or_default() + NICENESS;
    // On Linux this sets the priority of one thread. A failure is harmless.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), niceness);
}

/// A permit to run one job on the reader pool.
#[derive(Debug)]
pub struct ReaderPermit {
    /// Always `Some`, because the semaphore is never closed.
    _permit: Option<SemaphorePermit<'static>>,
}

/// Waits for a permit.
pub async fn reader_permit() -> ReaderPermit {
    ReaderPermit {
        _permit: PERMITS.acquire().await.ok(),
    }
}

impl ReaderPermit {
    /// Runs a job on the pool.
    ///
    /// # Errors
    /// The job panicked.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, HttpError> {
        let done = THREADS.spawn_blocking(work).await;
        done.map_err(|_| panic_error())
    }
}

/// The earliest start of the next job with a [`PriorityPermit`].
static NEXT_PRIORITY_JOB: Mutex<Option<Instant>> = Mutex::const_new(None);

/// A permit to run one job at normal priority.
#[derive(Debug)]
pub struct PriorityPermit(MutexGuard<'static, Option<Instant>>);

/// Waits for a permit. One job runs at a time, and the next one waits for as long as that job took. So these jobs use
/// at most half of one thread.
pub async fn priority_permit() -> PriorityPermit {
    let next = NEXT_PRIORITY_JOB.lock().await;
    if let Some(start) = next.filter(|start| *start > Instant::now()) {
        tokio::time::sleep_until(start).await;
    }
    PriorityPermit(next)
}

impl PriorityPermit {
    /// Runs a job.
    ///
    /// # Errors
    /// The job panicked.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, HttpError> {
        let mut next = self.0;
        run_at_normal_priority(move || {
            let started = Instant::now();
            let result = work();
            *next = Some(Instant::now() + started.elapsed());
            result
        })
        .await
    }
}

/// Runs a job outside the pool. The caller must limit the rate of such jobs.
///
/// # Errors
/// The job panicked.
pub async fn run_at_normal_priority<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HttpError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| panic_error())
}

/// Drops a large value on the pool, because a million deallocations would stall a runtime thread.
pub fn drop_on_reader_pool(large: Option<impl Send + 'static>) {
    if let Some(large) = large {
        THREADS.spawn_blocking(move || drop(large));
    }
}

/// Returns the error for a job that panicked.
pub(super) fn panic_error() -> HttpError {
    let text = "internal error while encoding the response; see the master's log";
    HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}
