//! The random values that the scheduler generates once for a service, such as a password or a CA.
//!
//! A value never changes, and is never dropped while its service exists, so it is still available after a rollback to
//! any version.

mod certificate;
mod label_key;

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_proto::Rejection;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::spec::{CERTIFICATE_WEIGHT, GeneratedKind};
pub(crate) use certificate::Subject;
pub(crate) use label_key::LabelKey;

/// The maximum [weight](GeneratedKind::weight) of the values that one service accumulates over all its versions.
const STORED_MAX: usize = 256;

/// The most bytes that a stored value has, with its name, for each unit of its weight.
const BYTES_PER_WEIGHT: u64 = 160;

/// The URL-safe Base64 alphabet (RFC 4648). Its first 62 characters are the letters and digits.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Generated values by name. `Debug` shows only the names.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GeneratedValues(BTreeMap<String, GeneratedValue>);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct GeneratedValue {
    kind: GeneratedKind,
    value: String,
    /// The private key of a CA, whose certificate is `value`. It only signs, and is in no response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
}

impl GeneratedValues {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values by name.
    pub fn reveal(&self) -> BTreeMap<String, String> {
        let all = self.0.iter();
        all.map(|(name, stored)| (name.clone(), stored.value.clone())).collect()
    }

    /// The declared values for the templates of one instance. Each CA adds a new `NAME.certificate` and `NAME.key`.
    pub(crate) fn for_instance<'a>(
        &self,
        declared: &BTreeMap<String, GeneratedKind>,
        subject: impl Fn() -> Subject<'a>,
    ) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        for (name, stored) in declared.keys().filter_map(|name| self.0.get_key_value(name)) {
            values.insert(name.clone(), stored.value.clone());
            let Some(key) = &stored.key else { continue };
            let subject = subject();
            let Some(credential) = certificate::issue(key, &subject) else {
                let service = subject.service;
                tracing::error!(
                    service,
                    name,
                    "the stored key of a generated CA is damaged; use a new name"
                );
                continue;
            };
            values.insert(format!("{name}.certificate"), credential.certificate);
            values.insert(format!("{name}.key"), credential.key);
        }
        values
    }

    /// Rejects a specification that changes the kind of an existing value, or would exceed [`STORED_MAX`].
    pub(crate) fn check(&self, declared: &BTreeMap<String, GeneratedKind>) -> Result<(), Rejection> {
        for (name, kind) in declared {
            if let Some(stored) = self.0.get(name).filter(|stored| stored.kind != *kind) {
                let problem = format!("already has a value of the kind {}, which is kept", stored.kind);
                let accepted = format!("{}, or another name for a new value", stored.kind);
                return Err(Rejection::new(format!("generated.{name}"), problem, accepted));
            }
        }
        if self.weight_with(declared) > STORED_MAX {
            let accepted = format!(
                "up to {STORED_MAX} names over all versions of a service; a certificate counts as {CERTIFICATE_WEIGHT}"
            );
            return Err(Rejection::new("generated", "has too many new names", accepted));
        }
        Ok(())
    }

    /// An upper bound of the stored size, once the declared values exist too.
    pub(crate) fn bytes_with(&self, declared: &BTreeMap<String, GeneratedKind>) -> u64 {
        self.weight_with(declared) as u64 * BYTES_PER_WEIGHT
    }

    fn weight_with(&self, declared: &BTreeMap<String, GeneratedKind>) -> usize {
        let new = declared.iter().filter(|(name, _)| !self.0.contains_key(*name));
        let kinds = self.0.values().map(|stored| stored.kind);
        kinds.chain(new.map(|(_, kind)| *kind)).map(GeneratedKind::weight).sum()
    }

    /// Creates the declared values that do not exist yet.
    pub(crate) fn create_missing(&mut self, declared: &BTreeMap<String, GeneratedKind>) {
        for (name, kind) in declared {
            self.0.entry(name.clone()).or_insert_with(|| generate(*kind));
        }
    }

    /// Returns true if all values of `other` are among these.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|(name, value)| self.0.get(name) == Some(value))
    }

    /// Adds the values of `other` whose names are new.
    pub(crate) fn inherit(&mut self, other: &Self) {
        for (name, stored) in &other.0 {
            self.0.entry(name.clone()).or_insert_with(|| stored.clone());
        }
    }
}

impl fmt::Debug for GeneratedValues {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.0.keys()).finish()
    }
}

fn generate(kind: GeneratedKind) -> GeneratedValue {
    let mut key = None;
    let value = match kind {
        GeneratedKind::Certificate => {
            let (certificate, private_key) = certificate::create_authority();
            key = Some(private_key);
            certificate
        }
        GeneratedKind::Uuid => Uuid::new_v4().to_string(),
        GeneratedKind::Hex => random_bytes().take(32).map(|byte| format!("{byte:02x}")).collect(),
        GeneratedKind::Password => {
            // Rejection sampling keeps all characters equally likely.
            let characters = random_bytes().map(|byte| char::from(ALPHABET[usize::from(byte % 64)]));
            characters.filter(char::is_ascii_alphanumeric).take(32).collect()
        }
        // A leading hyphen would look like a command-line option.
        GeneratedKind::Base64Uuid => std::iter::repeat_with(|| base64(Uuid::new_v4()))
            .find(|text| !text.starts_with('-'))
            .expect("the iterator is infinite"),
    };
    GeneratedValue { kind, value, key }
}

/// Bytes from the operating system's secure random source, from which `uuid` draws. Bytes 6 and 8 of a UUID are
/// skipped, because they hold its version and variant.
fn random_bytes() -> impl Iterator<Item = u8> {
    let uuids = std::iter::repeat_with(|| Uuid::new_v4().into_bytes());
    let bytes = uuids.flat_map(|bytes| bytes.into_iter().enumerate());
    bytes.filter_map(|(index, byte)| (!matches!(index, 6 | 8)).then_some(byte))
}

fn base64(uuid: Uuid) -> String {
    URL_SAFE_NO_PAD.encode(uuid.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use regex::Regex;

    use super::*;

    #[test]
    fn values_are_distinct_and_have_their_format() {
        for (kind, format) in [
            (GeneratedKind::Password, "^[A-Za-z0-9]{32}$"),
            (GeneratedKind::Hex, "^[0-9a-f]{64}$"),
            (
                GeneratedKind::Uuid,
                "^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}$",
            ),
            (GeneratedKind::Base64Uuid, "^[A-Za-z0-9_][A-Za-z0-9_-]{20}[AQgw]$"),
        ] {
            let format = Regex::new(format).unwrap();
            let values: BTreeSet<String> = (0..500).map(|_| generate(kind).value).collect();
            assert_eq!(values.len(), 500);
            assert_eq!(values.iter().find(|value| !format.is_match(value)), None);
        }
    }

    #[test]
    fn base64_agrees_with_the_standard() {
        assert_eq!(base64(Uuid::from_bytes(*b"foobarfoobarfoob")), "Zm9vYmFyZm9vYmFyZm9vYg");
        assert_eq!(base64(Uuid::max()), "_____________________w");
    }

    #[test]
    fn stored_values_are_kept_and_not_logged() {
        let stored = r#"{"key":{"kind":"password","value":"swordfish"}}"#;
        let mut values: GeneratedValues = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&values).unwrap(), stored);
        let declared = |name: &str, kind| BTreeMap::from([(name.to_owned(), kind)]);
        values.create_missing(&declared("id", GeneratedKind::Uuid));
        values.create_missing(&declared("key", GeneratedKind::Password));
        assert_eq!(values.reveal()["key"], "swordfish");
        assert_eq!(format!("{values:?}"), r#"{"id", "key"}"#);
        let rejection = values.check(&declared("key", GeneratedKind::Hex)).unwrap_err();
        assert_eq!(rejection.field, "generated.key");
    }

    #[test]
    fn the_number_of_stored_values_is_limited() {
        let declared = |count: usize| (0..count).map(|name| (name.to_string(), GeneratedKind::Hex)).collect();
        let mut values = GeneratedValues::default();
        values.create_missing(&declared(STORED_MAX));
        values.check(&declared(STORED_MAX)).unwrap();
        let another = [("new".to_owned(), GeneratedKind::Hex)].into();
        assert_eq!(values.check(&another).unwrap_err().field, "generated");

        let mut values = GeneratedValues::default();
        values.create_missing(&declared(STORED_MAX - CERTIFICATE_WEIGHT + 1));
        values.check(&another).unwrap();
        let certificate = [("new".to_owned(), GeneratedKind::Certificate)].into();
        assert_eq!(values.check(&certificate).unwrap_err().field, "generated");
    }

    #[test]
    fn the_estimate_covers_the_stored_size() {
        for kind in [GeneratedKind::Hex, GeneratedKind::Certificate] {
            let (mut values, declared) = (GeneratedValues::default(), [("n".repeat(63), kind)].into());
            let estimate = values.bytes_with(&declared);
            values.create_missing(&declared);
            assert!(crate::versions::json_bytes(&values) <= estimate);
            assert_eq!(values.bytes_with(&BTreeMap::new()), estimate);
        }
    }
}
