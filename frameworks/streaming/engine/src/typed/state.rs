//! The `State` trait: per-key user state and its serialization.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Record;
use super::state_format;
use crate::state::codec::Reader as Bytes;

/// The state of a key. Implemented for every type with `Default`, `Serialize` and `Deserialize`.
///
/// State is stored with its field names, so later versions of a program can read it as long as new fields have
/// `#[serde(default)]`. Implement this trait yourself for a more compact format, or for types without serde support.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be stored as the state of a job",
    note = "put #[derive(Default, Serialize, Deserialize)] on it"
)]
pub trait State: Default + 'static {
    /// Serializes the state.
    fn put(&self, bytes: &mut Vec<u8>) -> Result<(), String>;

    /// Deserializes state that this or an earlier version of the program wrote.
    fn get(bytes: &[u8]) -> Result<Self, String>;
}

impl<T: Default + Serialize + DeserializeOwned + 'static> State for T {
    fn put(&self, bytes: &mut Vec<u8>) -> Result<(), String> {
        state_format::write(self, bytes).map_err(|error| error.to_string())
    }

    fn get(bytes: &[u8]) -> Result<T, String> {
        state_format::read(bytes).map_err(|error| error.to_string())
    }
}

/// State that holds at most one record.
pub(super) struct OptionalRecord<T>(pub(super) Option<T>);

impl<T> Default for OptionalRecord<T> {
    fn default() -> OptionalRecord<T> {
        OptionalRecord(None)
    }
}

impl<T: Record> State for OptionalRecord<T> {
    fn put(&self, bytes: &mut Vec<u8>) -> Result<(), String> {
        self.0.iter().for_each(|record| record.put(bytes));
        Ok(())
    }

    fn get(bytes: &[u8]) -> Result<OptionalRecord<T>, String> {
        if bytes.is_empty() {
            return Ok(OptionalRecord(None));
        }
        let mut bytes = Bytes(bytes);
        let record = T::get(&mut bytes).filter(|_| bytes.is_empty());
        record
            .map(|record| OptionalRecord(Some(record)))
            .ok_or_else(|| "the columns of the record type have changed".to_owned())
    }
}
