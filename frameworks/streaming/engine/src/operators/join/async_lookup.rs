//! Asynchronous lookup join: joins each row of a stream with the row that an external system has for its key.
//!
//! A row waits until the result for its key has arrived, and rows are emitted in their input order. The operator has no
//! snapshot state: a snapshot waits until all earlier rows are emitted, and the cache is empty after a restart.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use arrow_array::{Array as _, ArrayRef, UInt32Array};
use proffer_errors::with_causes;
use proffer_units::unix_time;

use super::lookup::emit_joined;
use super::lookup_cache::{Entry, LookupCache, LookupResult};
use super::probe::{LEFT, Matcher};
use super::{AsyncOperator, JoinSpec};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::lookup::{LookupClient, LookupConfig, Response};
use crate::connect::{ConnectError, Waker};
use crate::operators::batches::{columns_of, take_columns};
use crate::operators::groups::RowFormat;
use crate::operators::{Operator, OperatorError, Output};
use crate::read_result::rejected_batch;

/// The limit on the table's data in one output batch.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// The output port for dead letters: table rows that could not be decoded.
pub(crate) const REJECTED: usize = 1;

#[derive(Debug)]
pub(crate) struct AsyncLookupJoin {
    table: String,
    spec: JoinSpec,
    matcher: Matcher,
    key_schema: SchemaRef,
    key_format: RowFormat,
    /// The format of the table's other columns. `None` if the join reads only the key.
    value_format: Option<RowFormat>,
    /// `start` turns the configuration into the client.
    config: Option<LookupConfig>,
    client: Option<LookupClient>,
    cache: LookupCache,
    /// The requested keys that have no result yet, by the client's key number.
    in_flight: HashMap<u64, Rc<Entry>>,
    next_key_number: u64,
    pending: VecDeque<RecordBatch>,
    /// The entry of each row of `pending`, or `None` if its key contains NULL.
    pending_entries: VecDeque<Option<Rc<Entry>>>,
    pending_rows_max: usize,
}

impl AsyncLookupJoin {
    /// The right input of `spec` describes the columns of the lookup table `table`.
    pub(crate) fn new(table: &str, spec: JoinSpec, config: LookupConfig) -> AsyncLookupJoin {
        let (keys, values) = (&config.columns.keys, config.columns.values.wanted());
        AsyncLookupJoin {
            table: table.to_owned(),
            matcher: Matcher::new(&spec.inputs[LEFT], &spec.schema, spec.condition.as_ref()),
            spec,
            key_schema: Arc::clone(keys),
            key_format: RowFormat::for_schema(keys),
            value_format: (!values.fields().is_empty()).then(|| RowFormat::for_schema(values)),
            cache: LookupCache::new(config.cache_ttl, config.cache_rows),
            pending_rows_max: config.pending_rows_max(),
            config: Some(config),
            client: None,
            in_flight: HashMap::new(),
            next_key_number: 0,
            pending: VecDeque::new(),
            pending_entries: VecDeque::new(),
        }
    }

    /// Finds the cache entry of each row. Returns the first row of each key that must be requested.
    fn assign_entries(&mut self, keys: &[ArrayRef]) -> Vec<u32> {
        let mut missing = Vec::new();
        for (row, key) in (0..).zip(&self.key_format.rows(keys)) {
            let has_null = keys.iter().any(|column| column.is_null(row as usize));
            let entry = (!has_null).then(|| {
                self.cache.get(key.as_ref()).unwrap_or_else(|| {
                    let entry = self.cache.insert(key.as_ref());
                    self.in_flight.insert(self.next_key_number, Rc::clone(&entry));
                    self.next_key_number += 1;
                    missing.push(row);
                    entry
                })
            });
            self.pending_entries.push_back(entry);
        }
        missing
    }

    fn resolve(&mut self, Response { keys, found }: Response, now: Instant) {
        let mut results: Vec<LookupResult> = keys.clone().map(|_| LookupResult::NoRow).collect();
        let mut positions = found.positions.into_iter();
        for batch in &found.batches {
            let rows = self.value_format.as_ref().map(|format| format.rows(batch.columns()));
            for (row, position) in (0..batch.num_rows()).zip(&mut positions) {
                let bytes = rows.as_ref().map(|rows| rows.row(row).as_ref().into());
                results[position] = LookupResult::Row(bytes.unwrap_or_default());
            }
        }
        for (position, rejected) in found.rejected {
            results[position] = LookupResult::Rejected(Box::new(rejected));
        }
        for (number, result) in keys.zip(results) {
            let entry = self
                .in_flight
                .remove(&number)
                .expect("each key of a lookup request gets exactly one response");
            self.cache.resolve(entry, result, now);
        }
    }

    /// Counts the leading pending rows that have their result, up to `rows_max` and the size of an output batch.
    fn completed_rows(&self, rows_max: usize) -> usize {
        let mut bytes = 0;
        let is_complete = |entry: &&Option<Rc<Entry>>| {
            let fits = bytes < OUTPUT_BYTES_MAX;
            bytes += entry.as_ref().map_or(0, |entry| entry.bytes());
            fits && entry.as_ref().is_none_or(|entry| entry.result.get().is_some())
        };
        self.pending_entries
            .iter()
            .take(rows_max)
            .take_while(is_complete)
            .count()
    }

    /// Joins the leading pending rows. A row whose result was rejected has no match, and yields a dead letter.
    fn join(&self, batch: &RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let (mut rows, mut values, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
        for (row, entry) in (0..batch.num_rows() as u32).zip(&self.pending_entries) {
            match entry.as_ref().and_then(|entry| entry.result.get()) {
                Some(LookupResult::Row(bytes)) => {
                    rows.push(row);
                    values.push(&**bytes);
                }
                Some(LookupResult::Rejected(record)) => rejected.push((**record).clone()),
                Some(LookupResult::NoRow) | None => {}
            }
        }
        if !rejected.is_empty() {
            let now_ms = unix_time::milliseconds(unix_time::now());
            output.emit_to(REJECTED, rejected_batch(&self.table, &rejected, now_ms));
        }
        let rows = UInt32Array::from(rows);
        let keys = take_columns(&columns_of(batch, &self.spec.keys[LEFT]), &rows)?;
        let values = self
            .value_format
            .as_ref()
            .map(|format| format.columns(values.into_iter()));
        let mut values = values.into_iter().flatten();
        let table_column = |column| match self.spec.keys[1].iter().position(|key| *key == column) {
            Some(index) => Some(Arc::clone(&keys[index])),
            None => values.next(),
        };
        let table_columns = (0..self.spec.inputs[1].fields().len()).filter_map(table_column);
        let is_outer = self.spec.is_outer(LEFT);
        emit_joined(&self.matcher, is_outer, batch, &rows, table_columns.collect(), output)
    }
}

impl Operator for AsyncLookupJoin {
    fn batch(&mut self, _: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        self.cache.evict(Instant::now());
        let keys = columns_of(&batch, &self.spec.keys[LEFT]);
        let missing = self.assign_entries(&keys);
        self.pending.push_back(batch);
        if !missing.is_empty() {
            let keys = take_columns(&keys, &missing.into())?;
            let keys = RecordBatch::try_new(Arc::clone(&self.key_schema), keys)?;
            self.client.as_ref().expect("the operator was started").request(keys);
        }
        Ok(())
    }

    fn is_ready(&mut self) -> Result<bool, OperatorError> {
        Ok(self.pending_entries.len() < self.pending_rows_max)
    }

    fn state_bytes(&self) -> usize {
        self.cache.bytes()
    }

    fn state_entries(&self) -> usize {
        self.cache.len() + self.pending_entries.len()
    }

    fn as_async(&mut self) -> Option<&mut dyn AsyncOperator> {
        Some(self)
    }
}

impl AsyncOperator for AsyncLookupJoin {
    fn start(&mut self, waker: Waker) -> Result<(), OperatorError> {
        let client = self.config.take().map(|config| config.open(waker)).transpose();
        self.client = client.map_err(|error| OperatorError(with_causes(&error)))?;
        Ok(())
    }

    fn poll(&mut self) -> Option<&ConnectError> {
        let now = Instant::now();
        while let Some(response) = self.client.as_mut()?.receive() {
            self.resolve(response, now);
        }
        self.cache.evict(now);
        self.client.as_ref()?.error()
    }

    fn emit_completed(&mut self, output: &mut Output) -> Result<usize, OperatorError> {
        let rows = self.completed_rows(self.pending.front().map_or(0, RecordBatch::num_rows));
        let Some(batch) = self.pending.pop_front_if(|_| rows > 0) else {
            return Ok(0);
        };
        if rows < batch.num_rows() {
            self.pending.push_front(batch.slice(rows, batch.num_rows() - rows));
        }
        self.join(&batch.slice(0, rows), output)?;
        self.pending_entries.drain(..rows);
        Ok(rows)
    }
}
