//! The replicated key-value store for framework state, with namespaces and versions.
//!
//! A key's version is the index of the log entry that wrote it, so the version increases even if the key is deleted and
//! created again. Readers and clones share the data instead of copying it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use proffer_proto::internal::registry as wire;
use proffer_proto::internal::shares::STATE_ENTRY_BYTES;

use super::SharedMap;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) value: Bytes,
    pub(crate) version: u64,
}

#[derive(Debug, Clone, Default)]
struct Namespace {
    keys: SharedMap<Arc<str>, Entry>,
    bytes: u64,
}

/// All keys of all namespaces. No namespace is empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyValueStore {
    namespaces: SharedMap<Arc<str>, Namespace>,
    bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WriteResult {
    Put,
    Deleted,
    /// There was nothing to delete.
    Unchanged,
    /// The key did not have the expected version. Holds the current entry.
    Conflict(Option<Entry>),
}

/// Returns the bytes that an entry counts towards the size limit.
pub(crate) fn cost(namespace: &str, key: &str, value: &Bytes) -> u64 {
    (namespace.len() + key.len() + value.len()) as u64 + STATE_ENTRY_BYTES
}

impl KeyValueStore {
    pub(crate) fn from_wire(state: Vec<wire::StateEntry>) -> Self {
        let mut entries = KeyValueStore::default();
        for entry in state {
            entries.put(&entry.namespace, &entry.key, &entry.value, entry.version);
        }
        entries
    }

    pub(crate) fn to_wire(&self) -> impl Iterator<Item = wire::StateEntry> {
        self.namespaces.iter().flat_map(|(namespace, content)| {
            content.keys.iter().map(move |(key, entry)| wire::StateEntry {
                namespace: namespace.to_string(),
                key: key.to_string(),
                value: entry.value.clone(),
                version: entry.version,
            })
        })
    }

    /// Returns the total size that counts towards the limit.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of one namespace.
    pub(crate) fn bytes_of(&self, namespace: &str) -> u64 {
        self.namespaces.get(namespace).map_or(0, |content| content.bytes)
    }

    pub(crate) fn get(&self, namespace: &str, key: &str) -> Option<&Entry> {
        self.namespaces.get(namespace)?.keys.get(key)
    }

    /// Iterates in order over the keys that start with `prefix` and follow `after`.
    pub(crate) fn range<'a>(
        &'a self,
        namespace: &str,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = (&'a str, &'a Entry)> {
        let first = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let keys = self.namespaces.get(namespace).into_iter();
        keys.flat_map(move |content| content.keys.range::<str>(first))
            .take_while(move |(key, _)| key.starts_with(prefix))
            .map(|(key, entry)| (&**key, entry))
    }

    /// Applies a write of the log entry `index`.
    pub(crate) fn write(&mut self, index: u64, write: &wire::WriteState) -> WriteResult {
        let existing = self.get(&write.namespace, &write.key);
        if let Some(expected) = write.expected_version
            && existing.map_or(0, |entry| entry.version) != expected
        {
            return WriteResult::Conflict(existing.cloned());
        }
        match &write.value {
            Some(value) => {
                self.put(&write.namespace, &write.key, value, index);
                WriteResult::Put
            }
            None if existing.is_some() => {
                self.delete(&write.namespace, &write.key);
                WriteResult::Deleted
            }
            None => WriteResult::Unchanged,
        }
    }

    /// Copies the value, because a decoded one may be a small slice that keeps a large buffer alive.
    fn put(&mut self, namespace: &str, key: &str, value: &Bytes, version: u64) {
        let entry = Entry {
            value: Bytes::copy_from_slice(value),
            version,
        };
        if !self.namespaces.contains_key(namespace) {
            self.namespaces.insert(namespace.into(), Namespace::default());
        }
        let Some(content) = self.namespaces.get_mut(namespace) else {
            return;
        };
        let replaced = match content.keys.get_mut(key) {
            Some(existing) => Some(std::mem::replace(existing, entry)),
            None => content.keys.insert(key.into(), entry),
        };
        let freed = replaced.map_or(0, |entry| cost(namespace, key, &entry.value));
        let added = cost(namespace, key, value);
        content.bytes = content.bytes + added - freed;
        self.bytes = self.bytes + added - freed;
    }

    fn delete(&mut self, namespace: &str, key: &str) {
        let Some(content) = self.namespaces.get_mut(namespace) else {
            return;
        };
        if let Some(entry) = content.keys.remove(key) {
            let freed = cost(namespace, key, &entry.value);
            content.bytes -= freed;
            self.bytes -= freed;
        }
        if content.keys.is_empty() {
            self.namespaces.remove(namespace);
        }
    }

    /// Deletes a namespace and returns its keys.
    pub(crate) fn clear(&mut self, namespace: &str) -> Vec<String> {
        let content = self.namespaces.remove(namespace).unwrap_or_default();
        self.bytes -= content.bytes;
        content.keys.iter().map(|(key, _)| key.to_string()).collect()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        for (namespace, content) in self.namespaces.iter() {
            let entries = content.keys.iter();
            let bytes: u64 = entries.map(|(key, entry)| cost(namespace, key, &entry.value)).sum();
            if bytes == 0 || bytes != content.bytes {
                return Err(format!(
                    "framework state namespace {namespace} is empty, or its {bytes} bytes are not its cached size"
                ));
            }
        }
        let bytes: u64 = self.namespaces.values().map(|content| content.bytes).sum();
        if bytes != self.bytes {
            return Err(format!(
                "the framework state has {bytes} bytes, but its cached size is {}",
                self.bytes
            ));
        }
        Ok(())
    }

    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.iter().map(|(namespace, _)| &**namespace)
    }
}
