//! Validation and size limits for calls to the framework state, the masters' key-value store for frameworks.

use bytes::Bytes;
use proffer_proto::state::{List, Put};
use proffer_proto::{Rejection, secrets};

use crate::calls::authorization::secrets::invalid_name;
use crate::state::registry::Registry;

const NAMESPACE_BYTES_MAX: usize = 256;
const KEY_BYTES_MAX: usize = 1024;
const VALUE_BYTES_MAX: usize = 1 << 20;
/// The size that encryption adds to a secret: a marker, a nonce and a tag.
const ENCRYPTION_OVERHEAD_BYTES: usize = secrets::SEALED.len() + 12 + 16;
pub(super) const LIST_DEFAULT: usize = 1000;
/// The size limit of one page, chosen to fit a 4 MiB message.
pub(super) const LIST_BYTES_MAX: usize = (4 << 20) - 1024;
/// An upper bound for an entry's encoding overhead.
pub(super) const ENTRY_BYTES: usize = 32;

pub(super) fn check_namespace(registry: &Registry, namespace: &str) -> Result<(), Rejection> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-' | b'/');
    let problem = if namespace.is_empty() {
        "is empty".to_owned()
    } else if namespace.len() > NAMESPACE_BYTES_MAX {
        format!("is {} bytes long", namespace.len())
    } else if let Some(invalid) = namespace.chars().find(|c| !u8::try_from(*c).is_ok_and(is_allowed)) {
        format!("contains {invalid:?}")
    } else if !registry.is_namespace_usable(namespace) {
        let problem = format!("is {namespace:?}, but no framework with this id is registered");
        let accepted = "`framework/` followed by the id of a registered framework, or a name without that prefix";
        return Err(Rejection::new("namespace", problem, accepted));
    } else {
        return Ok(());
    };
    let accepted = format!("1 to {NAMESPACE_BYTES_MAX} bytes of `A-Z a-z 0-9 . _ - /`");
    Err(Rejection::new("namespace", problem, accepted))
}

pub(super) fn check_key(key: &str) -> Result<(), Rejection> {
    if key.is_empty() {
        return Err(invalid_key("key", "is empty".to_owned(), 1));
    }
    check_key_part("key", key, 1)
}

fn check_key_part(field: &str, part: &str, min_bytes: usize) -> Result<(), Rejection> {
    if part.len() > KEY_BYTES_MAX {
        return Err(invalid_key(field, format!("is {} bytes long", part.len()), min_bytes));
    }
    match part.chars().find(|c| c.is_control()) {
        Some(invalid) => Err(invalid_key(field, format!("contains {invalid:?}"), min_bytes)),
        None => Ok(()),
    }
}

fn invalid_key(field: &str, problem: String, min_bytes: usize) -> Rejection {
    let accepted = format!("{min_bytes} to {KEY_BYTES_MAX} bytes of UTF-8 without control characters");
    Rejection::new(field, problem, accepted)
}

pub(super) fn check_value(value: &Bytes) -> Result<(), Rejection> {
    if value.len() <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let problem = format!("is {} bytes long", value.len());
    let accepted = format!("at most {VALUE_BYTES_MAX} bytes");
    Err(Rejection::new("value", problem, accepted))
}

/// Checks that a secret's name has a role, and that the master's network layer has encrypted its value.
pub(super) fn check_secret(namespace: &str, put: &Put) -> Result<(), Rejection> {
    if namespace != secrets::NAMESPACE {
        return Ok(());
    }
    if secrets::role_of(&put.key).is_none() {
        return Err(invalid_name(&put.key));
    }
    if !put.value.starts_with(secrets::SEALED) {
        let problem = "cannot be encrypted: the masters have no `cluster.key`";
        return Err(Rejection::new(
            "value",
            problem,
            "secrets once the masters have a cluster key",
        ));
    }
    if put.value.len() > secrets::BYTES_MAX + ENCRYPTION_OVERHEAD_BYTES {
        let accepted = format!("at most {} bytes", secrets::BYTES_MAX);
        return Err(Rejection::new("value", "is too long for a secret", accepted));
    }
    Ok(())
}

pub(super) fn check_list(list: &List) -> Result<(), Rejection> {
    check_prefix(list.prefix.as_deref())?;
    if let Some(after) = &list.after {
        check_key_part("after", after, 0)?;
    }
    if list.limit == Some(0) {
        return Err(Rejection::new("limit", "is 0", "1 or more, or none"));
    }
    Ok(())
}

pub(super) fn check_prefix(prefix: Option<&str>) -> Result<(), Rejection> {
    check_key_part("prefix", prefix.unwrap_or_default(), 0)
}
