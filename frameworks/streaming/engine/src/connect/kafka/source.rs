//! The Kafka source. Each partition is a split (a unit of input that one worker reads), and each record becomes a row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::vec;

use arrow_array::ArrayRef;
use krafka::ConsumerRecord;
use parking_lot::Mutex;

use super::cluster::{Cluster, skip_lost};
use super::key_decoder::{KeyDecoder, KeyDecoding};
use super::key_layout::KeyLayout;
use super::metadata_columns::ColumnLayout;
use super::position::Position;
use super::reader::{QueueHandle, QueuePoll, ReaderHandle, Settings, Start, Topics, parse_split, seek};
use super::schema_registry::{Registry, SchemaLookups};
use crate::connect::{
    ConnectError, Discovered, EndReason, OptionError, Options, Progress, ReadResult, Source, SourceContext,
    SourceFactory, Split, probe,
};
use crate::expr::compile_regex;
use crate::format::{Batcher, BinaryFormat, Columns, DecodeError, Decoding, EXPANDED_BYTES_PER_READ};
use crate::options::table;

#[derive(Debug, Clone)]
pub(in crate::connect) struct SourceConfig {
    settings: Settings,
    layout: ColumnLayout,
    decoding: Decoding,
    keys: Option<KeyDecoding>,
    /// The schema registry, and `rejects_unknown`: true to reject a record with an unknown schema id, false to wait.
    registry: Option<(Registry, bool)>,
}

impl SourceConfig {
    pub(in crate::connect) fn parse(columns: &Columns, options: &mut Options) -> Result<SourceConfig, OptionError> {
        // A Debezium record has its key in the value, and the format decodes the keys of tombstones.
        let is_debezium = options.is("format", "debezium");
        let key = match is_debezium {
            true => None,
            false => KeyLayout::parse(columns.declared(), options)?,
        };
        let (layout, values) = ColumnLayout::new(columns, key.as_ref(), is_debezium)?;
        let key_needs_registry = key.as_ref().is_some_and(KeyLayout::needs_registry);
        let settings = Settings {
            cluster: Cluster::parse(options)?,
            topics: topics(options)?,
            start: start(options)?,
            bounded: options.optional::<String>(table::kafka_source::END)?.is_some(),
            read_committed: options.string(table::kafka_source::ISOLATION)? == "read_committed",
            discovery_interval: Duration::from_millis(options.value(table::kafka_source::LOOK_MS)?),
            buffer_bytes: options.value(table::kafka_source::BUFFER_BYTES)?,
            skip_lost: skip_lost(options)?,
            group: options.optional(table::kafka_source::GROUP)?,
            uses_timestamps: layout.uses_timestamps(),
        };
        let (decoding, registry) = match Registry::parse(options)? {
            Some(registry) => {
                let rejects_unknown = options.string(table::registry::UNKNOWN_ID)? == "reject";
                let registry = (registry, rejects_unknown);
                let is_binary = options.is("format", "avro") || options.is("format", "protobuf");
                match key_needs_registry && !is_binary {
                    true => (Decoding::parse(&values, options)?, Some(registry)),
                    false => (Decoding::parse_with_registry(&values, options)?, Some(registry)),
                }
            }
            None if key_needs_registry => {
                let expected = "the URL of a schema registry, because of key_format";
                return Err(OptionError::new("registry", expected));
            }
            None => (Decoding::parse(&values, options)?, None),
        };
        if decoding.binary_format().is_some() && !decoding.has_schema_file() && registry.is_none() {
            return Err(OptionError::new(
                "registry",
                "the URL of a schema registry, unless schema is set",
            ));
        }
        let registered = registry.as_ref().and(decoding.binary_format()).map(BinaryFormat::name);
        let keys = key.map(|key| KeyDecoding::new(&key, registered, layout.has_deletions()));
        Ok(SourceConfig {
            keys: keys.transpose()?,
            settings,
            layout,
            decoding,
            registry,
        })
    }
}

impl SourceFactory for SourceConfig {
    /// Opens the source, and blocks until it is connected.
    fn open(mut self: Box<Self>, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        let loaded = self.decoding.load_schema();
        self.decoding = loaded.map_err(|error| ConnectError::permanent("failed to load the schema", error))?;
        let lookups = |(registry, rejects_unknown)| Arc::new(Mutex::new(SchemaLookups::new(registry, rejects_unknown)));
        let reader = ReaderHandle::start(self.settings.clone(), context.waker.clone())?;
        Ok(Box::new(KafkaSource {
            initial_splits: reader.listing().splits,
            listed_at: None,
            missing: None,
            reader,
            schemas: self.registry.take().map(lookups),
            config: *self,
            restored_splits: None,
        }))
    }

    fn probe(self: Box<Self>) -> Result<Option<String>, ConnectError> {
        probe::sample(self)
    }
}

/// Limit on the memory of a compiled `topic_pattern`.
const TOPIC_PATTERN_BYTES_MAX: usize = 10 << 20;

fn topics(options: &mut Options) -> Result<Topics, OptionError> {
    let names: Option<String> = options.optional(table::kafka_source::TOPIC)?;
    let pattern: Option<String> = options.optional(table::kafka_source::TOPIC_PATTERN)?;
    match (names, pattern) {
        (Some(names), None) => {
            let names: BTreeSet<_> = names.split(',').map(|name| name.trim().to_owned()).collect();
            match names.iter().any(String::is_empty) {
                true => Err(table::kafka_source::TOPIC.invalid()),
                false => Ok(Topics::Named(names.into_iter().collect())),
            }
        }
        (None, Some(pattern)) => compile_regex(&format!("^(?:{pattern})$"), TOPIC_PATTERN_BYTES_MAX)
            .map(Topics::Matching)
            .map_err(|_| table::kafka_source::TOPIC_PATTERN.invalid()),
        _ => Err(table::kafka_source::TOPIC.invalid()),
    }
}

fn start(options: &mut Options) -> Result<Start, OptionError> {
    let text = match options.string(table::kafka_source::START)?.as_str() {
        "earliest" => return Ok(Start::Earliest),
        "latest" => return Ok(Start::Latest),
        time => time.to_owned(),
    };
    let time = || arrow_cast::parse::string_to_timestamp_nanos(&text).map(|nanos| nanos.div_euclid(1_000_000));
    match text.parse().or_else(|_| time()) {
        Ok(time) if time >= 0 => Ok(Start::At(time)),
        _ => Err(table::kafka_source::START.invalid()),
    }
}

/// Discovers and opens the partitions of a source.
#[derive(Debug)]
struct KafkaSource {
    config: SourceConfig,
    reader: ReaderHandle,
    schemas: Option<Arc<Mutex<SchemaLookups>>>,
    /// The partitions that existed when this worker started.
    initial_splits: BTreeSet<String>,
    /// The start of the listing that `discover` last returned, and its message about a missing topic.
    listed_at: Option<Instant>,
    missing: Option<String>,
    /// This worker's restored partitions that are not open yet; `None` for a new job.
    restored_splits: Option<BTreeSet<String>>,
}

impl Source for KafkaSource {
    fn seek(&mut self, splits: &[&str], to: &str) -> Result<BTreeMap<String, Vec<u8>>, ConnectError> {
        let existing = splits
            .iter()
            .copied()
            .filter(|split| self.initial_splits.contains(*split));
        seek(&self.config.settings, &Vec::from_iter(existing), to)
    }

    fn check_input(&self) -> Result<(), ConnectError> {
        match self.reader.listing().missing {
            Some(missing) if !self.config.settings.skip_lost => Err(ConnectError::permanent_msg(missing)),
            _ => Ok(()),
        }
    }

    fn begun(&mut self, splits: &[&str]) {
        let topics = &self.config.settings.topics;
        let is_subscribed = |split: &&str| parse_split(split).is_some_and(|(topic, _)| topics.contains(topic));
        let subscribed = splits.iter().copied().filter(is_subscribed);
        self.restored_splits = Some(subscribed.map(str::to_owned).collect());
    }

    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        let listing = self.reader.listing();
        if let Some(error) = listing.error {
            self.reader.request_listing();
            return Err(ConnectError::retriable_msg(error));
        }
        self.listed_at = listing.started_at;
        self.missing = listing.missing;
        let mut splits = if self.config.settings.bounded {
            self.initial_splits.clone()
        } else {
            listing.splits
        };
        // Keep restored partitions, so that opening one that no longer exists reports an error.
        splits.extend(self.restored_splits.iter().flatten().cloned());
        Ok(Discovered {
            splits: splits.into_iter().collect(),
            complete: self.config.settings.bounded,
        })
    }

    fn prepare_last_look(&mut self) -> bool {
        self.reader.is_final_discovery_done()
    }

    fn missing(&self) -> Option<String> {
        self.missing.clone()
    }

    fn has_listed_since(&mut self, time: Instant) -> bool {
        let has_listed = self.listed_at >= Some(time);
        if !has_listed {
            self.reader.request_listing();
        }
        has_listed
    }

    fn describe(&self, split: &str) -> String {
        format!("partition {split}")
    }

    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let position = position.map(Position::from_bytes).transpose()?;
        // A partition that was created after the job started is read from its beginning.
        let existing = self.restored_splits.as_ref().unwrap_or(&self.initial_splits);
        let start = match self.config.settings.start {
            Start::Latest if !existing.contains(split) => Start::Earliest,
            start => start,
        };
        // Until its first offset is known, snapshots must not mistake it for a partition that starts at `latest`.
        let provisional = (start != self.config.settings.start).then_some(Position {
            next: 0,
            end: None,
            topic: [0; 16],
        });
        if let Some(restored) = &mut self.restored_splits {
            restored.remove(split);
        }
        Ok(Box::new(KafkaSplit {
            queue: self.reader.open(split, position, start),
            split: split.to_owned(),
            layout: self.config.layout.clone(),
            batcher: Batcher::new(&self.config.decoding),
            keys: self.config.keys.as_ref().map(KeyDecoding::decoder),
            schemas: self.schemas.clone(),
            unknown_ids: BTreeSet::new(),
            has_changes: self.config.decoding.has_changes(),
            records: Vec::new().into_iter(),
            position: position.or(provisional),
            is_draining: false,
            end_reason: EndReason::drained_if(!self.config.settings.bounded),
        }))
    }
}

/// Reads one partition.
#[derive(Debug)]
struct KafkaSplit {
    queue: QueueHandle,
    split: String,
    layout: ColumnLayout,
    batcher: Batcher,
    /// Has the keys of either the buffered rows or the buffered deletions.
    keys: Option<KeyDecoder>,
    schemas: Option<Arc<Mutex<SchemaLookups>>>,
    /// The schema ids in `records` that the registry does not know. Later records may find them registered.
    unknown_ids: BTreeSet<u32>,
    /// True if the value format marks deletions, and also reads the keys of tombstones.
    has_changes: bool,
    records: vec::IntoIter<ConsumerRecord>,
    /// The position after the last returned record; `None` until the start offset is known.
    position: Option<Position>,
    /// True if the job is draining.
    is_draining: bool,
    end_reason: EndReason,
}

impl Split for KafkaSplit {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        let mut decoded = ReadResult::default();
        let (mut row_records, mut deletions) = (Vec::new(), Vec::new());
        let mut progress = Progress::More;
        let mut count = 0;
        let expanded_bytes_max = self.expanded_bytes() + EXPANDED_BYTES_PER_READ;
        while count < rows_max && self.expanded_bytes() < expanded_bytes_max {
            match self.fetch_next_schema() {
                Ok(()) => {}
                Err(_) if count > 0 => break,
                // For a draining split, `Waiting` would be the end.
                Err(ConnectError::Busy) if self.is_draining => return Ok(Progress::More),
                Err(ConnectError::Busy) => return Ok(Progress::Waiting),
                Err(error) => return Err(error),
            }
            let Some(record) = self.records.next() else {
                match self.refill() {
                    Ok(Progress::More) => continue,
                    // Records before the end offset may still be in flight.
                    Ok(Progress::Waiting) if self.is_draining => {}
                    Ok(other) => progress = other,
                    Err(error) if count == 0 => return Err(error),
                    Err(_) if self.is_draining => {}
                    Err(_) => progress = Progress::Waiting,
                }
                break;
            };
            count += 1;
            if let Some(position) = &mut self.position {
                position.next = record.offset + 1;
            }
            if self.layout.is_deletion(&record) {
                if deletions.is_empty() {
                    self.flush_rows(&mut decoded, &mut row_records, result);
                }
                let key = record.key.as_deref();
                match self.keys.as_mut().map_or(Ok(()), |keys| keys.push(key)) {
                    Ok(()) => deletions.push(record),
                    Err(error) => decoded.reject(&error, place(&self.split, &record), key.unwrap_or_default()),
                }
                continue;
            }
            self.flush_deletions(&mut deletions, result);
            if self.record(&record, &mut decoded) && !self.layout.has_only_values() {
                row_records.push(record);
            }
        }
        self.flush_deletions(&mut deletions, result);
        self.flush_rows(&mut decoded, &mut row_records, result);
        result.bytes += decoded.bytes;
        result.rejected.append(&mut decoded.rejected);
        Ok(progress)
    }

    fn has_caught_up(&self) -> bool {
        let next = self.position.map(|position| position.next);
        next.is_some() && self.queue.initial_end_offset().is_some_and(|end| next >= Some(end))
    }

    fn is_at_end(&self) -> bool {
        self.records.len() == 0 && self.queue.is_at_end()
    }

    fn drain(&mut self) {
        self.is_draining = true;
        self.queue.drain();
    }

    fn position(&self) -> Vec<u8> {
        self.position.map_or_else(Vec::new, Position::to_bytes)
    }

    fn offset(&self) -> Option<u64> {
        self.position?.next.try_into().ok()
    }

    fn end_reason(&self) -> EndReason {
        self.end_reason
    }

    fn committed(&mut self, position: &[u8]) {
        if let Ok(position) = Position::from_bytes(position) {
            self.queue.committed(position.next);
        }
    }
}

fn place(split: &str, record: &ConsumerRecord) -> String {
    format!("{split} offset {}", record.offset)
}

impl KafkaSplit {
    fn expanded_bytes(&self) -> u64 {
        self.batcher.expanded_bytes() + self.keys.as_ref().map_or(0, KeyDecoder::expanded_bytes)
    }

    /// Gives the decoder the schemas of the next record. Fails, and leaves the record unread, until the registry responds.
    #[inline]
    fn fetch_next_schema(&mut self) -> Result<(), ConnectError> {
        let (Some(schemas), Some(record)) = (&self.schemas, self.records.as_slice().first()) else {
            return Ok(());
        };
        if let (Some(keys), Some(key)) = (&mut self.keys, &record.key)
            && (self.layout.rows_use_keys() || self.layout.is_deletion(record))
            && let Some(id) = keys.missing_schema(key).filter(|id| !self.unknown_ids.contains(id))
        {
            match schemas.lock().poll(id)? {
                Some(schema) => keys.add_schema(id, &schema),
                None => drop(self.unknown_ids.insert(id)),
            }
        }
        let decoded = record
            .value
            .as_ref()
            .or(record.key.as_ref().filter(|_| self.has_changes));
        let missing = decoded.and_then(|bytes| self.batcher.missing_schema(bytes));
        if let Some(id) = missing.filter(|id| !self.unknown_ids.contains(id)) {
            match schemas.lock().poll(id)? {
                Some(schema) => self.batcher.add_schema(id, &schema),
                None => drop(self.unknown_ids.insert(id)),
            }
        }
        Ok(())
    }

    /// Flushes the decoded rows, combined with their key and metadata columns.
    fn flush_rows(&mut self, decoded: &mut ReadResult, row_records: &mut Vec<ConsumerRecord>, result: &mut ReadResult) {
        self.batcher.finish(decoded);
        if self.layout.has_only_values() {
            return result.batches.append(&mut decoded.batches);
        }
        let keys = self.keys.as_mut().filter(|_| self.layout.rows_use_keys());
        let (keys, mut first) = (keys.map(KeyDecoder::take).unwrap_or_default(), 0);
        for batch in decoded.batches.drain(..) {
            let rows = batch.num_rows();
            let keys: Vec<ArrayRef> = keys.iter().map(|key| key.slice(first, rows)).collect();
            result
                .batches
                .push(self.layout.rows(&keys, &batch, &row_records[first..first + rows]));
            first += rows;
        }
        row_records.clear();
    }

    fn flush_deletions(&mut self, tombstones: &mut Vec<ConsumerRecord>, result: &mut ReadResult) {
        if !tombstones.is_empty() {
            let keys = self.keys.as_mut().map(KeyDecoder::take).unwrap_or_default();
            result.batches.push(self.layout.deletions(&keys, tombstones));
            tombstones.clear();
        }
    }

    /// Decodes a record. Returns true if it produced a row.
    fn record(&mut self, record: &ConsumerRecord, decoded: &mut ReadResult) -> bool {
        let location = || place(&self.split, record);
        let key_bytes = record.key.as_ref().map_or(0, |key| key.len());
        let value = record.value.as_deref();
        decoded.bytes += (key_bytes + value.map_or(0, <[u8]>::len)) as u64;
        let row_counts = |batcher: &Batcher, decoded: &ReadResult| (batcher.rows(), decoded.batches.len());
        let before = row_counts(&self.batcher, decoded);
        let mut keys = self
            .keys
            .as_mut()
            .filter(|_| self.layout.rows_use_keys() && value.is_some());
        let checked = self.layout.check(record);
        let checked = checked.and_then(|()| keys.as_mut().map_or(Ok(()), |keys| keys.push(record.key.as_deref())));
        let keys = keys.filter(|_| checked.is_ok());
        match (checked, value) {
            (Ok(()), Some(value)) => self.batcher.record(value, location, decoded),
            (checked, None) if self.has_changes => {
                if let (Ok(()), Some(key)) = (checked, &record.key) {
                    self.batcher.tombstone(key, decoded);
                }
            }
            (checked, _) => {
                let decode_error = checked
                    .err()
                    .unwrap_or_else(|| DecodeError::new("the record has no value"));
                decoded.reject(&decode_error, location(), value.unwrap_or_default());
            }
        }
        let has_row = row_counts(&self.batcher, decoded) != before;
        if let Some(keys) = keys.filter(|_| !has_row) {
            keys.pop();
        }
        has_row
    }

    fn refill(&mut self) -> Result<Progress, ConnectError> {
        match self.queue.next()? {
            QueuePoll::Records(chunk) => {
                self.records = chunk.records.into_iter();
                self.unknown_ids.clear();
                self.position = Some(chunk.position);
                Ok(Progress::More)
            }
            QueuePoll::Vanished => {
                self.end_reason = EndReason::Vanished;
                Ok(Progress::End)
            }
            QueuePoll::Empty(position) => {
                self.position = position.or(self.position);
                Ok(match position.is_some_and(|position| position.is_at_end()) {
                    true => Progress::End,
                    false => Progress::Waiting,
                })
            }
        }
    }
}
