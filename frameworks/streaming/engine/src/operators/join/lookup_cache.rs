//! The cache of an asynchronous lookup join. It also tracks the keys that are being fetched, so that all rows with such
//! a key share one request.
//!
//! Keys and rows are in Arrow's row format. All results have the same TTL, so they expire and are evicted in the order
//! of their arrival.

use std::cell::OnceCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::read_result::Rejected;

/// The limit on the size of the cached keys and rows.
const BYTES_MAX: usize = 256 << 20;

#[derive(Debug)]
pub(super) enum LookupResult {
    Row(Box<[u8]>),
    NoRow,
    Rejected(Box<Rejected>),
}

/// A key and, once it has arrived, its result. Waiting rows keep their entry even if it is evicted.
#[derive(Debug)]
pub(super) struct Entry {
    key: Rc<[u8]>,
    pub(super) result: OnceCell<LookupResult>,
}

impl Entry {
    pub(super) fn bytes(&self) -> usize {
        self.key.len()
            + match self.result.get() {
                Some(LookupResult::Row(row)) => row.len(),
                _ => 0,
            }
    }
}

#[derive(Debug)]
pub(super) struct LookupCache {
    ttl: Duration,
    rows_max: usize,
    entries: HashMap<Rc<[u8]>, Rc<Entry>>,
    /// The entries that have a result, with the time of its arrival.
    resolved: VecDeque<(Instant, Rc<Entry>)>,
    bytes: usize,
}

impl LookupCache {
    pub(super) fn new(ttl: Duration, rows_max: usize) -> LookupCache {
        LookupCache {
            ttl,
            rows_max,
            entries: HashMap::new(),
            resolved: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Rc<Entry>> {
        self.entries.get(key).cloned()
    }

    /// Adds an entry without a result.
    pub(super) fn insert(&mut self, key: &[u8]) -> Rc<Entry> {
        let entry = Rc::new(Entry {
            key: key.into(),
            result: OnceCell::new(),
        });
        self.entries.insert(Rc::clone(&entry.key), Rc::clone(&entry));
        entry
    }

    /// Sets the result of an entry. A rejected (undecodable) row is not cached.
    pub(super) fn resolve(&mut self, entry: Rc<Entry>, result: LookupResult, now: Instant) {
        if let LookupResult::Rejected(_) = entry.result.get_or_init(|| result) {
            self.entries.remove(&entry.key);
        } else {
            self.bytes += entry.bytes();
            self.resolved.push_back((now, entry));
        }
    }

    /// Removes the expired results, and the oldest ones beyond the limits.
    pub(super) fn evict(&mut self, now: Instant) {
        while let Some((resolved_at, entry)) = self.resolved.front()
            && (now - *resolved_at >= self.ttl || self.resolved.len() > self.rows_max || self.bytes > BYTES_MAX)
        {
            self.bytes -= entry.bytes();
            self.entries.remove(&entry.key);
            self.resolved.pop_front();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        let reference_counts = 4 * size_of::<usize>();
        self.bytes
            + self.entries.len() * (size_of::<Entry>() + reference_counts)
            + self.entries.capacity() * size_of::<(Rc<[u8]>, Rc<Entry>)>()
            + self.resolved.capacity() * size_of::<(Instant, Rc<Entry>)>()
    }
}
