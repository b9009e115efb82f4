//! Progress reporting for a pull.

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

/// The progress of one pull. The pull updates it, and every container launch that waits for the image reads it.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    layers: AtomicUsize,
    layers_done: AtomicUsize,
    bytes: AtomicU64,
    bytes_received: AtomicU64,
    notes: Mutex<Vec<String>>,
    /// The error of the request that was last retried.
    last_error: Mutex<Option<String>>,
}

impl Progress {
    pub(crate) fn begin(&self, layers: usize, done: usize, bytes: u64) {
        self.bytes.store(bytes, Relaxed);
        self.layers_done.store(done, Relaxed);
        self.layers.store(layers, Relaxed);
    }

    pub(crate) fn layer_done(&self) {
        let layer_count = self.layers.load(Relaxed);
        let _ = self
            .layers_done
            .fetch_update(Relaxed, Relaxed, |done| (done < layer_count).then_some(done + 1));
    }

    pub(crate) fn add_received(&self, bytes: u64) {
        self.bytes_received.fetch_add(bytes, Relaxed);
    }

    /// Subtracts the bytes of a failed download.
    pub(crate) fn discard(&self, bytes: u64) {
        self.bytes_received.fetch_sub(bytes, Relaxed);
    }

    /// Adds a message for the `fetch.log` in the sandbox of each waiting task, unless it repeats the previous message.
    pub(crate) fn note(&self, text: &str) {
        let mut notes = self.notes.lock();
        if notes.last().is_none_or(|last| last != text) {
            notes.push(text.to_owned());
        }
    }

    /// Records an error that is retried. It stays in the progress, which other layers may advance meanwhile.
    pub(crate) fn note_retry(&self, error: String) {
        self.note(&format!("{error}; retrying"));
        *self.last_error.lock() = Some(error);
    }

    pub(crate) fn notes_from(&self, first: usize) -> Vec<String> {
        self.notes.lock().get(first..).unwrap_or_default().to_vec()
    }

    pub(crate) fn bytes_received(&self) -> u64 {
        self.bytes_received.load(Relaxed)
    }
}

/// Formats the progress as `2 of 3 layers, 40 of 111 MB`.
impl fmt::Display for Progress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: &AtomicU64| bytes.load(Relaxed).div_ceil(1_000_000);
        let layers = self.layers.load(Relaxed);
        if layers == 0 {
            formatter.write_str("resolving the image")?;
        } else {
            let done = self.layers_done.load(Relaxed).min(layers);
            let total = megabytes(&self.bytes);
            let received = megabytes(&self.bytes_received).min(total);
            write!(formatter, "{done} of {layers} layers, {received} of {total} MB")?;
        }
        match &*self.last_error.lock() {
            Some(error) => write!(formatter, "; last error: {error}"),
            None => Ok(()),
        }
    }
}
