//! The message that travels along the edges of the dataflow: one Arrow batch. A message to another worker also carries
//! its sender (`origin`) and its size. The receiver acknowledges that size, for credit-based backpressure.
//!
//! Within a process, a message is not serialized. Between processes, it is an Arrow IPC message without its schema.
//! Both sides have the schema from the plan, and look it up by its hash, the *fingerprint*.
//!
//! ```text
//! empty:     0 u64
//! otherwise: fingerprint u64 · size_bytes u64 · origin u32 · IPC header length u32 · IPC header · body
//!            (little-endian; the header and the body are each padded to 8 bytes)
//! ```

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap};
use std::io::Write;
use std::sync::Arc;

use arrow_buffer::Buffer;
use arrow_ipc::writer::{DictionaryTracker, EncodedData, IpcDataGenerator, IpcWriteContext, IpcWriteOptions};
use parking_lot::RwLock;
use timely::Accountable;
use timely::bytes::arc::Bytes;
use timely::dataflow::channels::ContainerBytes;

use crate::batch::{RecordBatch, SchemaRef};
use crate::key;

/// The schemas of this process's batches, by fingerprint.
static SCHEMAS: RwLock<BTreeMap<u64, SchemaRef>> = RwLock::new(BTreeMap::new());

pub(super) fn register(schema: &SchemaRef) {
    SCHEMAS.write().insert(fingerprint(schema), Arc::clone(schema));
}

/// A non-zero hash of a schema that is the same in every process.
fn fingerprint(schema: &SchemaRef) -> u64 {
    let text: Vec<String> = schema
        .fields()
        .iter()
        .map(|field| format!("{}:{}:{}", field.name(), field.data_type(), field.is_nullable()))
        .collect();
    key::hash_bytes(text.join(",").as_bytes()) | 1
}

/// A batch in transit.
#[derive(Default)]
pub(super) struct BatchMessage {
    batch: Option<RecordBatch>,
    /// The index of the sending worker, to which the receiver acknowledges `size_bytes`.
    pub(super) origin: u32,
    /// The size of the batch in bytes, which counts against the sender's backpressure credit. Zero if the message uses
    /// no credit.
    pub(super) size_bytes: u64,
    encoded: OnceCell<Encoded>,
}

struct Encoded {
    fingerprint: u64,
    data: EncodedData,
}

impl Clone for BatchMessage {
    fn clone(&self) -> BatchMessage {
        BatchMessage {
            batch: self.batch.clone(),
            origin: self.origin,
            size_bytes: self.size_bytes,
            encoded: OnceCell::new(),
        }
    }
}

impl BatchMessage {
    /// A message that stays on its worker, and uses no credit.
    pub(super) fn new(batch: RecordBatch) -> BatchMessage {
        BatchMessage {
            batch: Some(batch),
            ..BatchMessage::default()
        }
    }

    /// Sets the sender, and computes the size.
    pub(super) fn set_origin(&mut self, origin: u32) {
        self.size_bytes = self.batch.as_ref().map_or(0, crate::batch::sliced_bytes) as u64;
        self.origin = origin;
    }

    pub(super) fn take(&mut self) -> Option<RecordBatch> {
        self.encoded = OnceCell::new();
        self.batch.take()
    }

    fn encoded(&self, batch: &RecordBatch) -> &Encoded {
        self.encoded.get_or_init(|| Encoded {
            fingerprint: fingerprint(&batch.schema()),
            data: encode(batch),
        })
    }
}

fn encode(batch: &RecordBatch) -> EncodedData {
    let mut dictionaries = DictionaryTracker::new(false);
    let (_, data) = IpcDataGenerator::default()
        .encode(
            batch,
            &mut dictionaries,
            &IpcWriteOptions::default(),
            &mut IpcWriteContext::default(),
        )
        .expect("Arrow IPC supports all planned types");
    data
}

fn padding(length: usize) -> usize {
    length.next_multiple_of(8) - length
}

impl Accountable for BatchMessage {
    fn record_count(&self) -> i64 {
        self.batch.as_ref().map_or(0, |batch| batch.num_rows() as i64)
    }
}

impl ContainerBytes for BatchMessage {
    fn from_bytes(bytes: Bytes) -> BatchMessage {
        // The bytes come from a worker of this attempt, which runs the same program and the same plan.
        decode(&bytes).expect("workers of one attempt use the same encoding")
    }

    fn length_in_bytes(&self) -> usize {
        let Some(batch) = &self.batch else { return 8 };
        let data = &self.encoded(batch).data;
        let (message, body) = (data.ipc_message.len(), data.arrow_data.len());
        24 + message + padding(message) + body + padding(body)
    }

    fn into_bytes<W: Write>(&self, writer: &mut W) {
        let written = (|| {
            let Some(batch) = &self.batch else {
                return writer.write_all(&[0; 8]);
            };
            let Encoded { fingerprint, data } = self.encoded(batch);
            writer.write_all(&fingerprint.to_le_bytes())?;
            writer.write_all(&self.size_bytes.to_le_bytes())?;
            writer.write_all(&self.origin.to_le_bytes())?;
            writer.write_all(&(data.ipc_message.len() as u32).to_le_bytes())?;
            for part in [&data.ipc_message, &data.arrow_data] {
                writer.write_all(part)?;
                writer.write_all(&[0; 8][..padding(part.len())])?;
            }
            Ok(())
        })();
        written.expect("writing to memory cannot fail");
    }
}

fn decode(bytes: &[u8]) -> Option<BatchMessage> {
    let (fingerprint, rest) = bytes.split_first_chunk()?;
    let fingerprint = u64::from_le_bytes(*fingerprint);
    if fingerprint == 0 {
        return Some(BatchMessage::default());
    }
    let (size_bytes, rest) = rest.split_first_chunk()?;
    let (origin, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    let (message, body) = rest.split_at_checked(length + padding(length))?;
    let message = arrow_ipc::root_as_message(&message[..length]).ok()?;
    let schema = SCHEMAS.read().get(&fingerprint).cloned()?;
    let batch = arrow_ipc::reader::read_record_batch(
        &Buffer::from(body),
        message.header_as_record_batch()?,
        schema,
        &HashMap::new(),
        None,
        &message.version(),
    );
    Some(BatchMessage {
        batch: Some(batch.ok()?),
        origin: u32::from_le_bytes(*origin),
        size_bytes: u64::from_le_bytes(*size_bytes),
        encoded: OnceCell::new(),
    })
}

#[cfg(test)]
mod tests {
    use arrow_array::{ArrayRef, Int64Array, StringArray};

    use super::*;

    #[test]
    fn a_batch_arrives_as_it_was_sent() {
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![Some(1), None, Some(-3)]));
        let words: ArrayRef = Arc::new(StringArray::from(vec![Some("ein"), Some(""), None]));
        let batch = RecordBatch::try_from_iter_with_nullable([("n", numbers, true), ("w", words, true)]).unwrap();
        register(&batch.schema());
        for batch in [batch.clone(), batch.slice(1, 2)] {
            let mut message = BatchMessage::new(batch.clone());
            message.set_origin(3);
            let mut bytes = Vec::new();
            let length = message.length_in_bytes();
            message.into_bytes(&mut bytes);
            assert_eq!((bytes.len(), bytes.len() % 8), (length, 0));
            let arrived = decode(&bytes).unwrap();
            assert_eq!((arrived.batch.as_ref(), arrived.origin), (Some(&batch), 3));
            assert_eq!(arrived.size_bytes, message.size_bytes);
        }
    }

    #[test]
    fn an_empty_message_round_trips() {
        let mut bytes = Vec::new();
        BatchMessage::default().into_bytes(&mut bytes);
        assert_eq!(bytes.len(), BatchMessage::default().length_in_bytes());
        assert_eq!(decode(&bytes).unwrap().record_count(), 0);
    }
}
