//! Streaming download of one layer: chunks are hashed, and sent over a channel to the thread that unpacks them.

use std::collections::HashMap;
use std::io::{self, BufRead, Read};
use std::path::PathBuf;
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
use crate::layer::{self, IdRange, PendingLayer, PullBudget};
use crate::layer_stack::LayerStack;
use crate::progress::Progress;
use crate::registry::{Registry, RegistryError};

/// The capacity of the channel from the download to the unpacking thread, in chunks.
const CHANNEL_CAPACITY: usize = 64;
/// The number of attempts for a layer that does not match its digest.
const ATTEMPTS_MAX: u32 = 2;

/// One lock for each layer that is being unpacked.
#[derive(Debug, Default)]
pub(crate) struct LayerLocks(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl LayerLocks {
    fn get(&self, layer: &str) -> Arc<tokio::sync::Mutex<()>> {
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
    /// The layer cannot be finished until the lower layers are unpacked.
    Staged(StagedLayer),
}

/// A layer that waits in its staging directory for the lower layers.
pub(super) struct StagedLayer {
    pending: PendingLayer,
    staging: StagingDirectory,
}

impl StagedLayer {
    pub(super) fn finish(self, lower_layers: &LayerStack, cache: &ImageCache, name: &str) -> io::Result<Arc<Layer>> {
        self.pending.finish(lower_layers)?;
        cache.commit_layer(&self.staging.0, name)
    }
}

/// The temporary directory of a layer. It is removed on drop.
struct StagingDirectory(PathBuf);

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
    /// Unpacking was cancelled. The pull's [`PullBudget`] has the cause.
    Cancelled,
    Failed(String),
}

impl Pull {
    pub(super) async fn ensure_layer(&self, blob: &Blob) -> Result<UnpackedLayer, String> {
        // A stalled pull into another cache must not block this one.
        let lock = self.locks.get(&format!("{}{}", self.cache.prefix, blob.name));
        let _guard = lock.lock().await;
        if let Some(layer) = self.cached_layer(blob) {
            return Ok(UnpackedLayer::Complete(layer));
        }
        let _permit = self.permits.acquire().await.map_err(|error| error.to_string())?;
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.try_unpack(blob).await {
                Ok(unpacked_layer) => return Ok(unpacked_layer),
                Err(LayerError::Corrupt(cause)) if attempts < ATTEMPTS_MAX => {
                    self.progress.note(&format!("{cause}; downloading the layer again"));
                }
                Err(LayerError::Corrupt(cause) | LayerError::Failed(cause)) => return Err(cause),
                Err(LayerError::Cancelled) => return Err(self.budget.cause().unwrap_or_default().to_owned()),
            }
        }
    }

    async fn try_unpack(&self, blob: &Blob) -> Result<UnpackedLayer, LayerError> {
        let failed = |error: &dyn std::fmt::Display| LayerError::Failed(format!("failed to unpack the layer: {error}"));
        let (send, chunks) = mpsc::channel(CHANNEL_CAPACITY);
        let job = UnpackJob {
            staging: StagingDirectory(self.cache.create_staging_directory().map_err(|error| failed(&error))?),
            diff_id: blob.diff_id,
            prefix: blob.prefix.clone(),
            ids: self.ids,
            budget: Arc::clone(&self.budget),
            progress: Arc::clone(&self.progress),
        };
        let (received, unpacked) = match &blob.from {
            BlobSource::Registry { digest, urls } => {
                let part = Bytes::new();
                let unpacking = tokio::task::spawn_blocking(move || job.unpack(Ok(ChannelReader { chunks, part })));
                tokio::join!(self.download(blob.bytes, digest, urls, send), unpacking)
            }
            BlobSource::File(part) => {
                let part = part.clone();
                let unpacking = tokio::task::spawn_blocking(move || job.unpack(part.open()));
                (Ok(()), unpacking.await)
            }
        };
        let (staging, unpacked) = unpacked.map_err(|error| failed(&error))?;
        match (received, unpacked) {
            (Ok(()), Ok(pending)) => {
                let staged = StagedLayer { pending, staging };
                if staged.pending.needs_lower_layers() {
                    return Ok(UnpackedLayer::Staged(staged));
                }
                let (cache, name) = (Arc::clone(&self.cache), blob.name.clone());
                let committed =
                    tokio::task::spawn_blocking(move || staged.finish(&LayerStack::default(), &cache, &name));
                let layer = committed
                    .await
                    .map_err(|error| failed(&error))?
                    .map_err(|error| failed(&error))?;
                Ok(UnpackedLayer::Complete(layer))
            }
            (Ok(()) | Err(LayerError::Cancelled), Err(error)) => Err(failed(&error)),
            (Err(error), _) => Err(error),
        }
    }

    /// Downloads a blob from the first source that has it, and resumes after a lost connection.
    async fn download(
        &self,
        bytes: u64,
        digest: &Checksum,
        urls: &[String],
        sender: mpsc::Sender<Bytes>,
    ) -> Result<(), LayerError> {
        let mut download = BlobDownload {
            sender: Some(sender),
            hasher: Hasher::new(),
            bytes: 0,
            bytes_max: bytes,
        };
        let (mut index, mut failures) = (self.first_source.load(Relaxed), 0);
        loop {
            let (source, before) = (&self.sources[index], download.bytes);
            let cause = match self.receive(source, digest, urls, &mut download).await {
                Ok(()) => break,
                Err(cause) => cause,
            };
            if self.budget.is_cancelled() {
                return Err(LayerError::Cancelled);
            }
            failures = if download.bytes > before { 1 } else { failures + 1 };
            let delay = source
                .backoff(failures)
                .filter(|_| matches!(cause, RegistryError::Unreachable(_)));
            match delay {
                Some(delay) => {
                    self.progress.note(&format!("{}; resuming", cause.describe(source)));
                    tokio::time::sleep(delay).await;
                }
                None => {
                    let next = self.next_source(index, &cause);
                    (index, failures) = (next.ok_or_else(|| LayerError::Failed(cause.describe(source)))?, 0);
                }
            }
        }
        let (received, found) = (download.bytes, download.hasher.finish());
        if found == *digest && received == bytes {
            return Ok(());
        }
        self.progress.discard(received);
        // Skip a source that served corrupt data, if there is another.
        if index + 1 < self.sources.len() {
            self.first_source.fetch_max(index + 1, Relaxed);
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
        let mut reply = source.blob(digest, urls, download.bytes).await?;
        let range = reply.response.headers().get(header::CONTENT_RANGE);
        let range = range.and_then(|range| range.to_str().ok()?.strip_prefix("bytes ")?.split_once('-'));
        let is_partial = reply.response.status() == StatusCode::PARTIAL_CONTENT;
        // A server without range support starts over, so skip the bytes already received.
        let mut skipped = match range.and_then(|(start, _)| start.parse::<u64>().ok()) {
            Some(start) if is_partial && start <= download.bytes => download.bytes - start,
            _ if is_partial => {
                return Err(RegistryError::Rejected(
                    "returned a byte range that was not requested".into(),
                ));
            }
            _ => download.bytes,
        };
        while let Some(mut data) = reply.next_chunk().await.map_err(RegistryError::from)? {
            let skip = usize::try_from(skipped).unwrap_or(usize::MAX).min(data.len());
            skipped -= skip as u64;
            data.advance(skip);
            self.progress.add_received(data.len() as u64);
            if !download.take(data).await {
                return Ok(());
            }
        }
        if download.bytes < download.bytes_max {
            return Err(RegistryError::Unreachable(format!(
                "the connection closed after {} bytes",
                download.bytes
            )));
        }
        Ok(())
    }
}

struct BlobDownload {
    /// `None` once unpacking has failed. The digest then shows whether the download was corrupt.
    sender: Option<mpsc::Sender<Bytes>>,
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
        if let Some(sender) = &self.sender
            && !data.is_empty()
            && sender.send(data).await.is_err()
        {
            self.sender = None;
        }
        true
    }
}

/// The input of the unpacking thread. It owns the staging directory, which is therefore removed even if the pull is
/// cancelled.
struct UnpackJob {
    staging: StagingDirectory,
    diff_id: Option<Checksum>,
    prefix: Option<PathBuf>,
    ids: Option<IdRange>,
    budget: Arc<PullBudget>,
    progress: Arc<Progress>,
}

impl UnpackJob {
    fn unpack(self, input: io::Result<impl BufRead>) -> (StagingDirectory, io::Result<PendingLayer>) {
        let unpacked = input.and_then(|input| self.unpack_all(input));
        match unpacked.as_ref().map(PendingLayer::owner_warning) {
            Ok(None) => {}
            Ok(Some(note)) => self.progress.note(&note),
            Err(error) => self.budget.cancel_if_disk_is_full(error),
        }
        (self.staging, unpacked)
    }

    fn unpack_all(&self, input: impl BufRead) -> io::Result<PendingLayer> {
        let mut input = HashingReader {
            input: decompress(input)?,
            hasher: Hasher::new(),
        };
        let prefix = self.prefix.as_deref();
        let pending = layer::unpack(&mut input, &self.staging.0, prefix, self.ids, &self.budget)?;
        let found = input.hasher.finish();
        match self.diff_id {
            Some(diff_id) if diff_id != found => Err(io::Error::other(format!(
                "the content does not match the digest in the image configuration ({diff_id})"
            ))),
            _ => Ok(pending),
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
    chunks: mpsc::Receiver<Bytes>,
    part: Bytes,
}

impl BufRead for ChannelReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.part.is_empty()
            && let Some(part) = self.chunks.blocking_recv()
        {
            self.part = part;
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
