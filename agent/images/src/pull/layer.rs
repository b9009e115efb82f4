//! Streaming download of one layer: chunks are hashed, and sent over a channel to the thread that unpacks them.

use std::collections::HashMap;
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};
use http::{StatusCode, header};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{Blob, BlobSource, Pull};
use crate::cache::{ImageCache, Layer};
use crate::checksum::{Checksum, Hasher};
use crate::compression::decompress;
use crate::layer::{self, Budget, Ids, PendingLayer};
use crate::layer_stack::LayerStack;
use crate::progress::Progress;
use crate::registry::{Registry, RegistryError};

/// The capacity of that channel, in chunks.
const PARTS_MAX: usize = 64;
/// The number of attempts for a layer that does not match its digest.
const ATTEMPTS_MAX: u32 = 2;

/// One lock for each layer that is being unpacked.
#[derive(Debug, Default)]
pub(crate) struct LayerLocks(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl LayerLocks {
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

pub(super) enum UnpackedLayer {
    Complete(Arc<Layer>),
    /// The layer still needs the lower layers.
    Staged(StagedLayer),
}

/// A layer that waits in its staging directory for the lower layers.
pub(super) struct StagedLayer {
    rest: PendingLayer,
    staging: StagingDirectory,
}

impl StagedLayer {
    pub(super) fn finish(self, below: &LayerStack, cache: &ImageCache, name: &str) -> io::Result<Arc<Layer>> {
        self.rest.finish(below)?;
        self.staging.commit_layer(cache, name)
    }
}

/// The temporary directory of a layer. It is removed on drop.
struct StagingDirectory(PathBuf);

impl StagingDirectory {
    fn commit_layer(self, cache: &ImageCache, name: &str) -> io::Result<Arc<Layer>> {
        cache.commit_layer(&self.0, name)
    }
}

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        match std::fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %self.0.display(), %error, "failed to remove an incomplete layer");
            }
            _ => {}
        }
    }
}

enum LayerError {
    /// The digest does not match. A retry may succeed.
    Corrupt(String),
    /// Unpacking was cancelled. The budget has the cause.
    Cancelled,
    Failed(String),
}

impl Pull {
    pub(super) async fn layer(&self, blob: &Blob) -> Result<UnpackedLayer, String> {
        let lock = self.locks.of(&blob.name);
        let _alone = lock.lock().await;
        if let Some(layer) = self.present(blob) {
            return Ok(UnpackedLayer::Complete(layer));
        }
        let _permit = self.permits.acquire().await.map_err(|error| error.to_string())?;
        let mut tries = 0;
        loop {
            tries += 1;
            match self.make(blob).await {
                Ok(made) => return Ok(made),
                Err(LayerError::Corrupt(problem)) if tries < ATTEMPTS_MAX => {
                    self.progress.note(&format!("{problem}; downloading the layer again"));
                }
                Err(LayerError::Corrupt(problem) | LayerError::Failed(problem)) => return Err(problem),
                Err(LayerError::Cancelled) => return Err(self.budget.cause().unwrap_or_default().to_owned()),
            }
        }
    }

    async fn make(&self, blob: &Blob) -> Result<UnpackedLayer, LayerError> {
        let failed = |error: &dyn std::fmt::Display| LayerError::Failed(format!("failed to unpack: {error}"));
        let (send, receive) = mpsc::channel(PARTS_MAX);
        let order = UnpackJob {
            staging: StagingDirectory(self.cache.make().map_err(|error| failed(&error))?),
            archive: blob.archive,
            prefix: blob.prefix.clone(),
            ids: self.ids,
            budget: Arc::clone(&self.budget),
            progress: Arc::clone(&self.progress),
        };
        let (received, unpacked) = match &blob.from {
            BlobSource::Registry { digest, urls } => {
                let unpacking = tokio::task::spawn_blocking(move || order.unpack(Ok(ChannelReader::new(receive))));
                tokio::join!(self.download(blob.bytes, digest, urls, send), unpacking)
            }
            BlobSource::File(part) => {
                let part = part.clone();
                let unpacking = tokio::task::spawn_blocking(move || order.unpack(part.open()));
                (Ok(()), unpacking.await)
            }
        };
        let (staging, unpacked) = unpacked.map_err(|error| failed(&error))?;
        match (received, unpacked) {
            (Ok(()), Ok(rest)) => {
                if rest.needs_lower_layers() {
                    return Ok(UnpackedLayer::Staged(StagedLayer { rest, staging }));
                }
                let (cache, name) = (Arc::clone(&self.cache), blob.name.clone());
                let settled = tokio::task::spawn_blocking(move || {
                    rest.finish(&LayerStack::default())?;
                    staging.commit_layer(&cache, &name)
                });
                let layer = settled
                    .await
                    .map_err(|error| failed(&error))?
                    .map_err(|error| failed(&error))?;
                Ok(UnpackedLayer::Complete(layer))
            }
            (Ok(()) | Err(LayerError::Cancelled), Err(error)) => Err(failed(&error)),
            (Err(fault), _) => Err(fault),
        }
    }

    /// Downloads a blob from the first source that has it, and resumes after a lost connection.
    async fn download(
        &self,
        bytes: u64,
        digest: &Checksum,
        urls: &[String],
        to: mpsc::Sender<Bytes>,
    ) -> Result<(), LayerError> {
        let mut download = BlobDownload {
            to: Some(to),
            hasher: Hasher::new(),
            bytes: 0,
            bytes_max: bytes,
        };
        let (mut at, mut failures) = (self.first.load(Relaxed), 0);
        loop {
            let (source, before) = (&self.sources[at], download.bytes);
            let problem = match self.receive(source, digest, urls, &mut download).await {
                Ok(()) => break,
                Err(problem) => problem,
            };
            if self.budget.is_stopped() {
                return Err(LayerError::Cancelled);
            }
            failures = if download.bytes > before { 1 } else { failures + 1 };
            let pause = source
                .pause(failures)
                .filter(|_| matches!(problem, RegistryError::Broken(_)));
            match pause {
                Some(pause) => {
                    self.progress.note(&format!("{}; resuming", problem.describe(source)));
                    tokio::time::sleep(pause).await;
                }
                None => {
                    let next = self.next_source(at, &problem);
                    (at, failures) = (next.ok_or_else(|| LayerError::Failed(problem.describe(source)))?, 0);
                }
            }
        }
        let (received, found) = (download.bytes, download.hasher.finish());
        if found == *digest && received == bytes {
            return Ok(());
        }
        self.progress.discard(received);
        // Skip a source that served corrupt data, if there is another.
        if at + 1 < self.sources.len() {
            self.first.fetch_max(at + 1, Relaxed);
        }
        Err(LayerError::Corrupt(match received == bytes {
            true => format!("the download does not match its digest ({digest})"),
            false => format!("the download is larger than the {bytes} bytes that the manifest declares"),
        }))
    }

    async fn receive(
        &self,
        source: &Registry,
        digest: &Checksum,
        urls: &[String],
        download: &mut BlobDownload,
    ) -> Result<(), RegistryError> {
        let mut answer = source.blob(digest, urls, download.bytes).await?;
        let range = answer.response.headers().get(header::CONTENT_RANGE);
        let range = range.and_then(|range| range.to_str().ok()?.strip_prefix("bytes ")?.split_once('-'));
        let is_part = answer.response.status() == StatusCode::PARTIAL_CONTENT;
        // A server without range support starts over, so skip the bytes already received.
        let mut skipped = match range.and_then(|(start, _)| start.parse::<u64>().ok()) {
            Some(start) if is_part && start <= download.bytes => download.bytes - start,
            _ if is_part => {
                return Err(RegistryError::Refused(
                    "returned a byte range that was not requested".into(),
                ));
            }
            _ => download.bytes,
        };
        while let Some(mut data) = answer.next_chunk().await.map_err(RegistryError::from)? {
            let skip = usize::try_from(skipped).unwrap_or(usize::MAX).min(data.len());
            skipped -= skip as u64;
            data.advance(skip);
            self.progress.add_received(data.len() as u64);
            if !download.take(data).await {
                return Ok(());
            }
        }
        if download.bytes < download.bytes_max {
            return Err(RegistryError::Broken(format!(
                "the connection closed after {} bytes",
                download.bytes
            )));
        }
        Ok(())
    }
}

struct BlobDownload {
    /// `None` once unpacking has failed. The digest then shows whether the download was corrupt.
    to: Option<mpsc::Sender<Bytes>>,
    hasher: Hasher,
    bytes: u64,
    bytes_max: u64,
}

impl BlobDownload {
    /// Returns false if the blob exceeds its declared size.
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

/// The input of the unpacking thread. It owns the staging directory, which is therefore removed even if the pull is
/// cancelled.
struct UnpackJob {
    staging: StagingDirectory,
    archive: Option<Checksum>,
    prefix: Option<PathBuf>,
    ids: Option<Ids>,
    budget: Arc<Budget>,
    progress: Arc<Progress>,
}

impl UnpackJob {
    fn unpack(self, input: io::Result<impl BufRead>) -> (StagingDirectory, io::Result<PendingLayer>) {
        let unpacked = input.and_then(|input| self.unpack_all(input, self.prefix.as_deref()));
        match unpacked.as_ref().map(PendingLayer::note) {
            Ok(None) => {}
            Ok(Some(note)) => self.progress.note(&note),
            Err(error) => self.budget.stop_if_disk_is_full(error),
        }
        (self.staging, unpacked)
    }

    fn unpack_all(&self, input: impl BufRead, prefix: Option<&Path>) -> io::Result<PendingLayer> {
        let mut input = HashingReader {
            input: decompress(input)?,
            hasher: Hasher::new(),
        };
        let rest = layer::unpack(&mut input, &self.staging.0, prefix, self.ids, &self.budget)?;
        let found = input.hasher.finish();
        match self.archive {
            Some(archive) if archive != found => Err(io::Error::other(format!(
                "the content does not match the digest in the image configuration ({archive})"
            ))),
            _ => Ok(rest),
        }
    }
}

struct HashingReader<R> {
    input: R,
    hasher: Hasher,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

/// A blocking reader over the channel of downloaded chunks.
struct ChannelReader {
    parts: mpsc::Receiver<Bytes>,
    part: Bytes,
}

impl ChannelReader {
    fn new(parts: mpsc::Receiver<Bytes>) -> Self {
        ChannelReader {
            parts,
            part: Bytes::new(),
        }
    }
}

impl BufRead for ChannelReader {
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

impl Read for ChannelReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.part[..count]);
        self.consume(count);
        Ok(count)
    }
}
