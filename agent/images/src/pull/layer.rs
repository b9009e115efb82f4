//! Makes one layer while it comes: what is downloaded is hashed, and goes through a channel to the thread that unpacks it.

use std::collections::HashMap;
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};
use http::{StatusCode, header};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{Blob, From, Pull};
use crate::checksum::{Checksum, Hasher};
use crate::compression::decompress;
use crate::layer::{self, Budget, Ids, Rest};
use crate::progress::Progress;
use crate::registry::{Problem, Registry};
use crate::shelf::{Layer, Shelf};
use crate::stack::Stack;

/// How many parts of a download wait to be unpacked.
const PARTS_MAX: usize = 64;
/// How often a layer is tried that is not what its digest says.
const TRIES: u32 = 2;

/// A lock for each layer that somebody makes.
#[derive(Debug, Default)]
pub(crate) struct Locks(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl Locks {
    fn of(&self, layer: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        if let Some(lock) = locks.get(layer).and_then(Weak::upgrade) {
            return lock;
        }
        let lock = Arc::default();
        locks.insert(layer.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

/// A layer whose files are there.
pub(super) enum Made {
    Whole(Arc<Layer>),
    /// It takes something from those below.
    Open(Open),
}

/// A layer that is not finished.
pub(super) struct Open {
    rest: Rest,
    making: Making,
}

impl Open {
    pub(super) fn finish(self, below: &Stack, shelf: &Shelf, name: &str) -> io::Result<Arc<Layer>> {
        self.rest.finish(below)?;
        self.making.settle(shelf, name)
    }
}

/// The directory of a layer in the making, which goes with it.
struct Making(PathBuf);

impl Making {
    fn settle(self, shelf: &Shelf, name: &str) -> io::Result<Arc<Layer>> {
        shelf.settle(&self.0, name)
    }
}

impl Drop for Making {
    fn drop(&mut self) {
        match std::fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %self.0.display(), %error, "an unfinished layer cannot be removed");
            }
            _ => {}
        }
    }
}

/// Why a layer did not come.
enum Fault {
    /// It is not what its digest says, and may be the next time.
    Spoilt(String),
    /// Nobody takes it any more: the cause is with those who unpack.
    Unwanted,
    Failed(String),
}

impl Pull {
    pub(super) async fn layer(&self, blob: &Blob) -> Result<Made, String> {
        let lock = self.locks.of(&blob.name);
        let _alone = lock.lock().await;
        if let Some(layer) = self.present(blob) {
            return Ok(Made::Whole(layer));
        }
        let _permit = self.permits.acquire().await.map_err(|error| error.to_string())?;
        let mut tries = 0;
        loop {
            tries += 1;
            match self.make(blob).await {
                Ok(made) => return Ok(made),
                Err(Fault::Spoilt(problem)) if tries < TRIES => {
                    self.progress.note(&format!("a layer {problem}; it is fetched again"));
                }
                Err(Fault::Spoilt(problem) | Fault::Failed(problem)) => return Err(problem),
                Err(Fault::Unwanted) => return Err(self.budget.cause().unwrap_or_default().to_owned()),
            }
        }
    }

    async fn make(&self, blob: &Blob) -> Result<Made, Fault> {
        let failed = |error: &dyn std::fmt::Display| Fault::Failed(format!("cannot be unpacked: {error}"));
        let (send, receive) = mpsc::channel(PARTS_MAX);
        let order = Order {
            making: Making(self.shelf.make().map_err(|error| failed(&error))?),
            archive: blob.archive,
            prefix: blob.prefix.clone(),
            ids: self.ids,
            budget: Arc::clone(&self.budget),
            progress: Arc::clone(&self.progress),
        };
        let (come, unpacked) = match &blob.from {
            From::Registry { digest, urls } => {
                let unpacking = tokio::task::spawn_blocking(move || order.unpack(Ok(Incoming::new(receive))));
                tokio::join!(self.download(blob.bytes, digest, urls, send), unpacking)
            }
            From::File(part) => {
                let part = part.clone();
                let unpacking = tokio::task::spawn_blocking(move || order.unpack(part.open()));
                (Ok(()), unpacking.await)
            }
        };
        let (making, unpacked) = unpacked.map_err(|error| failed(&error))?;
        match (come, unpacked) {
            (Ok(()), Ok(rest)) => {
                if rest.depends() {
                    return Ok(Made::Open(Open { rest, making }));
                }
                let (shelf, name) = (Arc::clone(&self.shelf), blob.name.clone());
                let settled = tokio::task::spawn_blocking(move || {
                    rest.finish(&Stack::default())?;
                    making.settle(&shelf, &name)
                });
                let layer = settled
                    .await
                    .map_err(|error| failed(&error))?
                    .map_err(|error| failed(&error))?;
                Ok(Made::Whole(layer))
            }
            (Ok(()) | Err(Fault::Unwanted), Err(error)) => Err(failed(&error)),
            (Err(fault), _) => Err(fault),
        }
    }

    /// Takes the blob in, from the first source that has it, and goes on where a connection broke.
    async fn download(
        &self,
        bytes: u64,
        digest: &Checksum,
        urls: &[String],
        to: mpsc::Sender<Bytes>,
    ) -> Result<(), Fault> {
        let mut coming = Coming {
            to: Some(to),
            hasher: Hasher::new(),
            bytes: 0,
            bytes_max: bytes,
        };
        let (mut at, mut failures) = (self.first.load(Relaxed), 0);
        loop {
            let (source, before) = (&self.sources[at], coming.bytes);
            let problem = match self.receive(source, digest, urls, &mut coming).await {
                Ok(()) => break,
                Err(problem) => problem,
            };
            if self.budget.is_stopped() {
                return Err(Fault::Unwanted);
            }
            failures = if coming.bytes > before { 1 } else { failures + 1 };
            let pause = source.pause(failures).filter(|_| matches!(problem, Problem::Broken(_)));
            match pause {
                Some(pause) => {
                    self.progress.note(&format!("{}; resuming", problem.describe(source)));
                    tokio::time::sleep(pause).await;
                }
                None => {
                    let next = self.next_source(at, &problem);
                    (at, failures) = (next.ok_or_else(|| Fault::Failed(problem.describe(source)))?, 0);
                }
            }
        }
        let (come, found) = (coming.bytes, coming.hasher.finish());
        if found == *digest && come == bytes {
            return Ok(());
        }
        self.progress.back(come);
        // Whoever lies is not asked again, if there is another.
        if at + 1 < self.sources.len() {
            self.first.fetch_max(at + 1, Relaxed);
        }
        Err(Fault::Spoilt(match come == bytes {
            true => format!("is not what its digest says ({digest})"),
            false => format!("is longer than the {bytes} bytes that the manifest says"),
        }))
    }

    async fn receive(
        &self,
        source: &Registry,
        digest: &Checksum,
        urls: &[String],
        coming: &mut Coming,
    ) -> Result<(), Problem> {
        let mut answer = source.blob(digest, urls, coming.bytes).await?;
        let range = answer.response.headers().get(header::CONTENT_RANGE);
        let range = range.and_then(|range| range.to_str().ok()?.strip_prefix("bytes ")?.split_once('-'));
        let is_part = answer.response.status() == StatusCode::PARTIAL_CONTENT;
        // A server without ranges begins anew: what is here already is passed over.
        let mut skipped = match range.and_then(|(start, _)| start.parse::<u64>().ok()) {
            Some(start) if is_part && start <= coming.bytes => coming.bytes - start,
            _ if is_part => return Err(Problem::Refused("answers what was not asked".into())),
            _ => coming.bytes,
        };
        while let Some(mut data) = answer.next_chunk().await.map_err(Problem::from)? {
            let skip = usize::try_from(skipped).unwrap_or(usize::MAX).min(data.len());
            skipped -= skip as u64;
            data.advance(skip);
            self.progress.come(data.len() as u64);
            if !coming.take(data).await {
                return Ok(());
            }
        }
        if coming.bytes < coming.bytes_max {
            return Err(Problem::Broken(format!(
                "the connection ended after {} bytes",
                coming.bytes
            )));
        }
        Ok(())
    }
}

/// A blob on its way to those who unpack it.
struct Coming {
    /// None when they do not want more: the checksum says then whose fault that is.
    to: Option<mpsc::Sender<Bytes>>,
    hasher: Hasher,
    bytes: u64,
    bytes_max: u64,
}

impl Coming {
    /// False when more came than there should be.
    async fn take(&mut self, data: Bytes) -> bool {
        self.hasher.update(&data);
        self.bytes += data.len() as u64;
        if self.bytes > self.bytes_max {
            return false;
        }
        if let Some(to) = &self.to
            && !data.is_empty()
            && to.send(data).await.is_err()
        {
            self.to = None;
        }
        true
    }
}

/// What the thread that unpacks needs to know. It has the directory, which it leaves to nobody where nobody waits any more.
struct Order {
    making: Making,
    archive: Option<Checksum>,
    prefix: Option<PathBuf>,
    ids: Option<Ids>,
    budget: Arc<Budget>,
    progress: Arc<Progress>,
}

impl Order {
    fn unpack(self, input: io::Result<impl BufRead>) -> (Making, io::Result<Rest>) {
        let unpacked = input.and_then(|input| self.unpack_all(input, self.prefix.as_deref()));
        match unpacked.as_ref().map(Rest::note) {
            Ok(None) => {}
            Ok(Some(note)) => self.progress.note(&note),
            Err(error) => self.budget.stop_if_disk_is_full(error),
        }
        (self.making, unpacked)
    }

    fn unpack_all(&self, input: impl BufRead, prefix: Option<&Path>) -> io::Result<Rest> {
        let mut input = Hashing {
            input: decompress(input)?,
            hasher: Hasher::new(),
        };
        let rest = layer::unpack(&mut input, &self.making.0, prefix, self.ids, &self.budget)?;
        let found = input.hasher.finish();
        match self.archive {
            Some(archive) if archive != found => Err(io::Error::other(format!(
                "its content is not what the configuration says ({archive})"
            ))),
            _ => Ok(rest),
        }
    }
}

/// Hashes what is read.
struct Hashing<R> {
    input: R,
    hasher: Hasher,
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

/// What comes, as a stream that can be read.
struct Incoming {
    parts: mpsc::Receiver<Bytes>,
    part: Bytes,
}

impl Incoming {
    fn new(parts: mpsc::Receiver<Bytes>) -> Self {
        Incoming {
            parts,
            part: Bytes::new(),
        }
    }
}

impl BufRead for Incoming {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.part.is_empty() {
            match self.parts.blocking_recv() {
                Some(part) => self.part = part,
                None => break,
            }
        }
        Ok(&self.part)
    }

    fn consume(&mut self, count: usize) {
        self.part.advance(count);
    }
}

impl Read for Incoming {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.part[..count]);
        self.consume(count);
        Ok(count)
    }
}
