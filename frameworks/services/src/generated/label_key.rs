//! The encrypted copy of the generated values in each task's label. It outlasts a restore from an older backup.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_identity::Key;
use proffer_proto::internal::restore::LABEL_KEY;
use proffer_sdk::state::{State, StateError};

use super::GeneratedValues;
use crate::spec::ServiceSpec;

pub(crate) struct LabelKey(Key);

impl LabelKey {
    /// Reads the key, and creates it if necessary. Returns `None` if the masters have no room for it.
    pub(crate) async fn load(state: &State) -> Result<Option<Self>, StateError> {
        match state.create(LABEL_KEY, proffer_identity::random::<32>().to_vec()).await {
            Ok(_) | Err(StateError::Full(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(state.get(LABEL_KEY).await?.map(|entry| Self::new(&entry.value)))
    }

    fn new(secret: &[u8]) -> Self {
        Self(Key::from_secret(secret, b"generated values"))
    }

    /// Encrypts the values that a specification declares, if there are any.
    pub(crate) fn seal(&self, role: &str, spec: &ServiceSpec, mut values: GeneratedValues) -> Option<String> {
        values.0.retain(|name, _| spec.generated.contains_key(name));
        if values.is_empty() {
            return None;
        }
        let text = serde_json::to_vec(&values).expect("generated values are serializable");
        Some(STANDARD.encode(self.0.seal(&format!("{role}/{}", spec.id), &text)))
    }

    /// Returns `None` unless the values were encrypted with this key, for this role and service.
    pub(crate) fn open(&self, role: &str, id: &str, sealed: &str) -> Option<GeneratedValues> {
        let text = self.0.open(&format!("{role}/{id}"), &STANDARD.decode(sealed).ok()?)?;
        serde_json::from_slice(&text).ok()
    }
}

impl fmt::Debug for LabelKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("LabelKey").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_values_open_only_for_their_role_and_service() {
        let sealed =
            "h2KkabF4XwnAyiKEKiToAH0jS0xki6Naq6xjJJQjjx69iI3z2lIgGDRllybP+qcZtuq3rz7i53ns5Hz+BtVANSqNpqzDafCZKr/D";
        let key = LabelKey::new(b"secret");
        assert_eq!(key.open("web", "db", sealed).unwrap().reveal()["key"], "swordfish");
        assert_eq!(key.open("lab", "db", sealed), None);
        assert_eq!(key.open("web", "app", sealed), None);
    }
}
