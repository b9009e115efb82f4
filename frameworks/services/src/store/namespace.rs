//! The scheduler's namespace in the masters' key-value state, with this process's cache of its contents.
//!
//! If the masters are restored from a backup, the scheduler uses the cache to write the lost entries again.

use std::fmt;
use std::ops::Deref;

use proffer_sdk::restore::WriteCache;

/// A namespace in the masters' state. Clones share the cache, so that it outlives a leadership term.
#[derive(Clone)]
pub struct Namespace {
    name: String,
    pub(super) cache: WriteCache,
}

impl From<String> for Namespace {
    fn from(name: String) -> Self {
        Self {
            name,
            cache: WriteCache::default(),
        }
    }
}

impl Deref for Namespace {
    type Target = str;

    fn deref(&self) -> &str {
        &self.name
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
