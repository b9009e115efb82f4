//! The common parts of connector probes. A probe checks that a connector could work, beside a job that uses the same
//! system. So it reads no record, and creates no file, transaction, slot or schema.

use std::thread;
use std::time::{Duration, Instant};

use super::network::Address;
use super::{ConnectError, SourceContext, SourceFactory, Waker};

/// The time limit of one connector's probe.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Opens a source and lists its splits, but opens none. Returns the message for input that does not exist yet.
pub(super) fn discover(factory: Box<impl SourceFactory + ?Sized>) -> Result<Option<String>, ConnectError> {
    let mut source = factory.open(&SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    })?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match source.discover() {
            Err(ConnectError::Busy) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            discovered => return discovered.map(|_| source.missing()),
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
