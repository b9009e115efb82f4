//! The common parts of connector probes. A probe checks that a connector could work, beside a job that uses the same
//! system. So it consumes no record, and creates no file, transaction, slot or schema.

use std::thread;
use std::time::{Duration, Instant};

use super::network::Address;
use super::{ConnectError, Progress, ReadResult, Source, SourceContext, SourceFactory, Waker};

/// The time limit of one connector's probe.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// The limits of a sample: its splits, the rows of each, and the time to wait for them.
const SAMPLE_SPLITS: usize = 4;
const SAMPLE_ROWS: usize = 100;
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Opens a source and lists its splits, but opens none. Returns the message for input that does not exist yet.
pub(super) fn discover(factory: Box<impl SourceFactory + ?Sized>) -> Result<Option<String>, ConnectError> {
    Ok(list(factory)?.0.missing())
}

/// Like [`discover`], and fails if the first records are all rejected. Reading must not consume them.
pub(super) fn sample(factory: Box<impl SourceFactory>) -> Result<Option<String>, ConnectError> {
    let (mut source, names) = list(factory)?;
    let deadline = Instant::now() + SAMPLE_TIMEOUT;
    let mut rejection = None;
    for name in names.iter().take(SAMPLE_SPLITS) {
        // A file can vanish, and the job itself reports a split that it cannot open.
        let Ok(mut split) = source.open(name, None) else {
            continue;
        };
        let mut result = ReadResult::default();
        while !result.has_records() && Instant::now() < deadline {
            match split.read(SAMPLE_ROWS, &mut result) {
                Err(error @ ConnectError::Hopeless { .. }) => return Err(error),
                Ok(Progress::More) => {}
                Ok(Progress::Waiting) if !split.is_at_end() => thread::sleep(POLL_INTERVAL),
                Err(ConnectError::Busy) => thread::sleep(POLL_INTERVAL),
                Ok(_) | Err(_) => break,
            }
        }
        if result.batches.iter().any(|batch| batch.num_rows() > 0) {
            return Ok(None);
        }
        rejection = rejection.or(result.rejected.into_iter().next());
    }
    match rejection {
        Some(rejected) => Err(ConnectError::permanent(
            "all of its first records are rejected",
            rejected.reason,
        )),
        None => Ok(source.missing()),
    }
}

fn list(factory: Box<impl SourceFactory + ?Sized>) -> Result<(Box<dyn Source>, Vec<String>), ConnectError> {
    let mut source = factory.open(&SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    })?;
    source.check_input()?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match source.discover() {
            Err(ConnectError::Busy) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            discovered => return Ok((source, discovered?.splits)),
        }
    }
}

/// Opens a connection, and sends nothing.
pub(super) fn connect(address: &Address) -> Result<(), ConnectError> {
    block_on(async {
        let connected = address.connect().await.map(drop);
        connected.map_err(|error| ConnectError::retriable(format!("failed to connect to {address}"), error))
    })
}

pub(super) fn block_on(probe: impl Future<Output = Result<(), ConnectError>>) -> Result<(), ConnectError> {
    let failed = |error| ConnectError::retriable("failed to run the probe", error);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime
        .map_err(failed)?
        .block_on(async { tokio::time::timeout(TIMEOUT, probe).await });
    result.map_err(|elapsed| ConnectError::retriable("the system did not respond", elapsed))?
}
