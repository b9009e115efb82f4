//! Streaming of one response body to several clients (readers) that made the same request. A thread pool encodes the
//! chunks from a `View`, an immutable snapshot of the cluster.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use proffer_http::HttpError;
use proffer_master_core::view::View;
use tokio::sync::OwnedSemaphorePermit;

use super::plan::{Chunk, ResponsePlan};
use super::reader_pool::{THREADS_MAX, panic_error, reader_permit};

/// The number of encoded chunks that are cached. For a reader that lags further behind, chunks are encoded again.
const CACHED_CHUNKS: usize = 32;
/// Chunks requested at a time: each thread of the pool encodes one and has one queued.
const READ_AHEAD: usize = 2 * THREADS_MAX;

/// A response body that is encoded chunk by chunk, as its readers consume it.
#[derive(Debug)]
pub struct SharedResponse {
    view: Arc<View>,
    length: Option<usize>,
    chunks: Vec<Chunk>,
    /// One slot for each chunk, filled if the chunk was encoded recently.
    cache: Vec<tokio::sync::Mutex<Option<Bytes>>>,
    /// The indices of the filled slots, oldest first.
    cached: Mutex<VecDeque<usize>>,
    /// A reference count of the chunks that are being encoded or that wait for the pool.
    in_progress: Arc<()>,
    /// Counts against the limit of concurrent responses until it is released.
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl SharedResponse {
    pub(super) fn new(view: Arc<View>, plan: ResponsePlan, permit: Option<OwnedSemaphorePermit>) -> Self {
        let length = plan.length;
        let chunks = plan.into_chunks();
        Self {
            view,
            length: length.or_else(|| chunks.iter().map(Chunk::length).sum()),
            cache: chunks.iter().map(|_| tokio::sync::Mutex::default()).collect(),
            chunks,
            cached: Mutex::default(),
            in_progress: Arc::default(),
            permit: Mutex::new(permit),
        }
    }

    /// Creates a response for one reader, with a known length. Finding the length may take an extra encoding pass.
    pub fn with_length(view: Arc<View>, plan: ResponsePlan) -> Self {
        let mut response = Self::new(view, plan, None);
        let mut encoded = Vec::new();
        let length = |chunk: &Chunk| {
            encoded.clear();
            chunk.write(&response.view, &mut encoded);
            encoded.len()
        };
        response.length = response
            .length
            .or_else(|| Some(response.chunks.iter().map(length).sum()));
        response
    }

    /// Appends the whole body to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        for chunk in &self.chunks {
            chunk.write(&self.view, out);
        }
    }

    /// Returns the length in bytes, if it is known before encoding.
    pub fn length(&self) -> Option<usize> {
        self.length
    }

    /// Returns true if the response waits for its readers rather than for the pool.
    pub(super) fn is_idle(&self) -> bool {
        Arc::strong_count(&self.in_progress) == 1
    }

    /// Allows another response to start.
    pub(super) fn release_permit(&self) {
        drop(self.permit.lock().take());
    }

    /// Streams the body.
    pub fn read(self: Arc<Self>) -> Pin<Box<dyn Stream<Item = Result<Bytes, HttpError>> + Send>> {
        let chunks = stream::iter(0..self.chunks.len()).map(move |index| {
            // Spawned, because other readers may wait for this chunk while this one is stalled.
            let chunk = tokio::spawn(self.clone().chunk(index));
            async { chunk.await.unwrap_or_else(|_| Err(panic_error())) }
        });
        chunks.buffered(READ_AHEAD).boxed()
    }

    async fn chunk(self: Arc<Self>, index: usize) -> Result<Bytes, HttpError> {
        if index + 1 == self.chunks.len() {
            self.release_permit();
        }
        if let Chunk::Text(text) = &self.chunks[index] {
            return Ok(text.clone());
        }
        let mut slot = self.cache[index].lock().await;
        if let Some(encoded) = &*slot {
            return Ok(encoded.clone());
        }
        let _in_progress = self.in_progress.clone();
        let response = self.clone();
        let encoded = reader_permit().await.run(move || response.encode(index)).await?;
        *slot = Some(encoded.clone());
        drop(slot);
        self.note_cached(index);
        Ok(encoded)
    }

    fn encode(&self, index: usize) -> Bytes {
        let mut out = Vec::new();
        self.chunks[index].write(&self.view, &mut out);
        out.into()
    }

    /// Records that a chunk is cached, and evicts the oldest if the cache is full.
    fn note_cached(&self, index: usize) {
        let mut cached = self.cached.lock();
        cached.push_back(index);
        if cached.len() > CACHED_CHUNKS
            && let Some(oldest) = cached.pop_front()
            && let Ok(mut slot) = self.cache[oldest].try_lock()
        {
            *slot = None;
        }
    }
}
