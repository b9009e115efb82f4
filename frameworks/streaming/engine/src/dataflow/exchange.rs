//! The hash exchange, which partitions batches among workers. Each key hashes to one of a fixed number of *key groups*,
//! and each worker owns a range of those.

use std::rc::Rc;

use arrow_array::{RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;
use timely::communication::Push;
use timely::dataflow::channels::Message;
use timely::dataflow::channels::pushers::exchange::Distributor;
use timely::progress::Stamp;

use super::backpressure::Credit;
use super::batch_message::BatchMessage;
use crate::{changes, key};

/// Sends each row of a batch to the worker that owns its key group.
pub(super) struct HashExchange {
    columns: Vec<usize>,
    /// The index of this worker.
    index: usize,
    /// Counts the unacknowledged bytes sent to other workers, for backpressure.
    credit: Rc<Credit>,
    hashes: Vec<u64>,
    rows: Vec<Vec<u32>>,
}

impl HashExchange {
    pub(super) fn new(columns: Vec<usize>, index: usize, peers: usize, credit: Rc<Credit>) -> HashExchange {
        HashExchange {
            columns,
            index,
            credit,
            hashes: Vec::new(),
            rows: vec![Vec::new(); peers],
        }
    }

    /// Fills `self.rows` with the row indices for each worker.
    fn assign_rows(&mut self, batch: &RecordBatch) {
        // The key of a sink may include an ARRAY or a ROW. Its other columns still send equal keys to one worker.
        self.columns
            .retain(|column| key::can_be_key(batch.column(*column).data_type()));
        key::hashes(batch, &self.columns, &mut self.hashes);
        self.rows.iter_mut().for_each(Vec::clear);
        let peers = self.rows.len();
        for (row, &hash) in self.hashes.iter().enumerate() {
            self.rows[key::owner(key::group(hash), peers)].push(row as u32);
        }
    }

    fn message(&self, target: usize, batch: RecordBatch) -> BatchMessage {
        let mut message = BatchMessage::new(batch);
        if target != self.index {
            message.set_origin(self.index as u32);
            self.credit.sent(message.size_bytes);
        }
        message
    }
}

impl Distributor<BatchMessage> for HashExchange {
    fn partition<T: Clone, P: Push<Message<T, BatchMessage>>>(
        &mut self,
        message: &mut BatchMessage,
        stamp: &Stamp<T>,
        pushers: &mut [P],
    ) {
        let Some(batch) = message.take() else { return };
        if changes::is_truncation(&batch) {
            for (target, pusher) in pushers.iter_mut().enumerate() {
                Message::push_at(&mut self.message(target, batch.clone()), stamp.clone(), pusher);
            }
            return;
        }
        if self.columns.is_empty() || pushers.len() == 1 {
            let target = key::owner(key::group(0), pushers.len());
            return Message::push_at(&mut self.message(target, batch), stamp.clone(), &mut pushers[target]);
        }
        self.assign_rows(&batch);
        for (target, pusher) in pushers.iter_mut().enumerate() {
            let rows = &self.rows[target];
            let part = match rows.len() {
                0 => continue,
                all if all == batch.num_rows() => batch.clone(),
                _ => take_record_batch(&batch, &UInt32Array::from_iter_values(rows.iter().copied()))
                    .expect("the indices are within the batch"),
            };
            Message::push_at(&mut self.message(target, part), stamp.clone(), pusher);
        }
    }

    fn flush<T: Clone, P: Push<Message<T, BatchMessage>>>(&mut self, _: &Stamp<T>, _: &mut [P]) {}
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::types::Int64Type;
    use arrow_array::{ArrayRef, Int64Array, ListArray};

    use super::*;

    #[test]
    fn a_key_with_an_array_is_routed_by_its_other_columns() {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..100));
        let lists = (0..100).map(|number| Some([Some(number)]));
        let lists: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists));
        let batch = RecordBatch::try_from_iter([("number", numbers), ("list", lists)]).unwrap();
        let rows_by_worker = |key: Vec<usize>| {
            let mut exchange = HashExchange::new(key, 0, 3, Rc::new(Credit::new(1)));
            exchange.assign_rows(&batch);
            exchange.rows
        };
        assert_eq!(rows_by_worker(vec![0, 1]), rows_by_worker(vec![0]));
        assert!(rows_by_worker(vec![1]).iter().any(|rows| rows.len() == 100));
    }
}
