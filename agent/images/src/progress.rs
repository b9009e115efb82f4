//! How far an image has come.

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

/// Written by those who pull, read by all who wait.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    layers: AtomicUsize,
    layers_made: AtomicUsize,
    bytes: AtomicU64,
    bytes_come: AtomicU64,
    notes: Mutex<Vec<String>>,
}

impl Progress {
    pub(crate) fn begin(&self, layers: usize, made: usize, bytes: u64) {
        self.bytes.store(bytes, Relaxed);
        self.layers_made.store(made, Relaxed);
        self.layers.store(layers, Relaxed);
    }

    pub(crate) fn layer(&self) {
        let most = self.layers.load(Relaxed);
        let _ = self
            .layers_made
            .fetch_update(Relaxed, Relaxed, |made| (made < most).then_some(made + 1));
    }

    pub(crate) fn come(&self, bytes: u64) {
        self.bytes_come.fetch_add(bytes, Relaxed);
    }

    /// What came turned out to be of no use.
    pub(crate) fn back(&self, bytes: u64) {
        self.bytes_come.fetch_sub(bytes, Relaxed);
    }

    /// Adds a line to `fetch.log`, unless it repeats the last one.
    pub(crate) fn note(&self, text: &str) {
        let mut notes = self.notes.lock();
        if notes.last().is_none_or(|last| last != text) {
            notes.push(text.to_owned());
        }
    }

    /// What was noted, from this one on.
    pub(crate) fn notes_from(&self, first: usize) -> Vec<String> {
        self.notes.lock().get(first..).unwrap_or_default().to_vec()
    }

    /// Bytes that came over the network.
    pub(crate) fn bytes_come(&self) -> u64 {
        self.bytes_come.load(Relaxed)
    }
}

/// `2 of 3 layers, 40 of 111 MB`
impl fmt::Display for Progress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: &AtomicU64| bytes.load(Relaxed).div_ceil(1_000_000);
        let layers = self.layers.load(Relaxed);
        if layers == 0 {
            return formatter.write_str("asking for it");
        }
        let made = self.layers_made.load(Relaxed).min(layers);
        let all = megabytes(&self.bytes);
        let come = megabytes(&self.bytes_come).min(all);
        write!(formatter, "{made} of {layers} layers, {come} of {all} MB")
    }
}
