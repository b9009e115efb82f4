//! The keys of the registry cache, the sled database with a copy of the masters' replicated state. A key is a letter
//! for the kind of record, followed by an id if there can be several records of that kind.

use proffer_proto::v1;

/// The applied log index, the record count and the checksum of the cache.
pub(super) const SUMMARY: &[u8] = b"m";
/// The version of the registry's format.
pub(super) const LEVEL: &[u8] = b"l";
pub(super) const MAINTENANCE: &[u8] = b"w";
pub(super) const AGENT: u8 = b'a';
pub(super) const FRAMEWORK: u8 = b'f';
/// A completed framework.
pub(super) const COMPLETED: u8 = b'c';
/// An agent that is marked gone.
pub(super) const GONE: u8 = b'g';
/// A master in the raft group.
pub(super) const MEMBER: u8 = b'p';
/// A master that was removed from the raft group.
pub(super) const REMOVED: u8 = b'r';
/// An entry in the key-value store for frameworks.
pub(super) const STATE: u8 = b's';
pub(super) const QUOTA: u8 = b'q';
pub(super) const WEIGHT: u8 = b'h';
/// The setting that makes the cluster require authentication.
pub(super) const ACCESS: &[u8] = b"k";
pub(super) const PRINCIPAL: u8 = b'u';
/// A join token that has been used.
pub(super) const SPENT: u8 = b't';
/// A revoked certificate.
pub(super) const REVOKED: u8 = b'v';

pub(super) fn agent(id: &v1::AgentId) -> Vec<u8> {
    encode(AGENT, id.value.as_bytes())
}

pub(super) fn framework(id: &v1::FrameworkId) -> Vec<u8> {
    encode(FRAMEWORK, id.value.as_bytes())
}

pub(super) fn completed(id: &v1::FrameworkId) -> Vec<u8> {
    encode(COMPLETED, id.value.as_bytes())
}

pub(super) fn gone(id: &v1::AgentId) -> Vec<u8> {
    encode(GONE, id.value.as_bytes())
}

pub(super) fn member(id: u64) -> Vec<u8> {
    encode(MEMBER, &id.to_be_bytes())
}

pub(super) fn removed(id: u64) -> Vec<u8> {
    encode(REMOVED, &id.to_be_bytes())
}

pub(super) fn quota(role: &str) -> Vec<u8> {
    encode(QUOTA, role.as_bytes())
}

pub(super) fn weight(role: &str) -> Vec<u8> {
    encode(WEIGHT, role.as_bytes())
}

pub(super) fn principal(name: &str) -> Vec<u8> {
    encode(PRINCIPAL, name.as_bytes())
}

pub(super) fn spent(token: &[u8]) -> Vec<u8> {
    encode(SPENT, token)
}

pub(super) fn revoked(credential: &str) -> Vec<u8> {
    encode(REVOKED, credential.as_bytes())
}

/// Returns the id in a key, as text.
pub(super) fn text(key: &[u8]) -> Option<String> {
    Some(std::str::from_utf8(key.get(1..)?).ok()?.to_owned())
}

/// Returns the key of a state entry. Namespaces contain no zero byte, so their keys are contiguous and sorted.
pub(super) fn state(namespace: &str, name: &str) -> Vec<u8> {
    let mut key = namespace_prefix(namespace);
    key.extend_from_slice(name.as_bytes());
    key
}

pub(super) fn namespace_prefix(namespace: &str) -> Vec<u8> {
    let mut key = encode(STATE, namespace.as_bytes());
    key.push(0);
    key
}

/// Splits a state key into namespace and name.
pub(super) fn split_state_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key.get(1..)?).ok()?.split_once('\0')
}

/// Returns the member id in a key.
pub(super) fn number(key: &[u8]) -> Option<u64> {
    key.get(1..)?.try_into().ok().map(u64::from_be_bytes)
}

fn encode(kind: u8, id: &[u8]) -> Vec<u8> {
    [&[kind], id].concat()
}
