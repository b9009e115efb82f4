//! The operator that runs a [`Process`]: it holds the state and timers of each key. A snapshot stores the keys that
//! changed, in blocks of this format:
//!
//! ```text
//! block: fingerprint of the key type u32 · entries of one key group
//! entry: hash u64 · is present u8 (0 for a deleted key) · key · if present: length-prefixed state · timers
//! timers: count u32 · for each timer: kind u8 (0 event time, 1 processing time) · time i64
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::rc::Rc;

use hashbrown::HashTable;

use super::dead_letters::DeadLetters;
use super::process::{Context, Effects, Process, Timer};
use super::record::{Rows, type_fingerprint};
use super::side_output::SideOutputs;
use super::stateless::for_each;
use super::timestamp::millis;
use super::{Key, Record, State, Timestamp};
use crate::batch::{BEGINNING, END, EventTime, RecordBatch, row_text};
use crate::key;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::{Operator, OperatorError, Output, TOO_LATE};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// Limit on the timers that timer callbacks may set after the end of the input, which stops an endless chain.
const TIMERS_AFTER_END_MAX: u64 = 1_000_000;

/// The memory of a timer in its tree and in its key's list, with spare capacity.
const TIMER_BYTES: usize = 64;

const KEY_TYPE_CHANGED: &str = "the type of the key has changed";

struct Entry<K, S> {
    hash: u64,
    key: K,
    state: S,
    timers: Vec<Timer>,
    changed: bool,
    /// True if the state may be the default, because no record has arrived since it was forgotten or restored.
    is_forgotten: bool,
    /// The size in the last snapshot, which stands for the memory that the key and the state own.
    stored_bytes: usize,
}

/// The state and timers of all keys. A slot is an index into `entries`, and `table` finds the slot of a key.
struct Entries<K, S> {
    table: HashTable<u32>,
    entries: Vec<Option<Entry<K, S>>>,
    free: Vec<u32>,
    changed: Vec<u32>,
    removed: Vec<(u64, K)>,
    /// The sum over all entries.
    stored_bytes: usize,
    /// The pending timers, each with the slot of its key.
    event_time_timers: BTreeSet<(Timestamp, u32)>,
    processing_time_timers: BTreeSet<(Timestamp, u32)>,
}

impl<K: Key, S: State> Entries<K, S> {
    fn new() -> Entries<K, S> {
        Entries {
            table: HashTable::new(),
            entries: Vec::new(),
            free: Vec::new(),
            changed: Vec::new(),
            removed: Vec::new(),
            stored_bytes: 0,
            event_time_timers: BTreeSet::new(),
            processing_time_timers: BTreeSet::new(),
        }
    }

    fn get(&mut self, slot: u32) -> &mut Entry<K, S> {
        self.entries[slot as usize]
            .as_mut()
            .expect("a keyed state slot in use has an entry")
    }

    fn find(&self, hash: u64, key: &K) -> Option<u32> {
        let has_key = |&slot: &u32| {
            self.entries[slot as usize]
                .as_ref()
                .is_some_and(|entry| entry.key == *key)
        };
        self.table.find(hash, has_key).copied()
    }

    fn slot(&mut self, hash: u64, key: &K) -> u32 {
        if let Some(slot) = self.find(hash, key) {
            return slot;
        }
        let entry = Some(Entry {
            hash,
            key: key.clone(),
            state: S::default(),
            timers: Vec::new(),
            changed: false,
            is_forgotten: true,
            stored_bytes: 0,
        });
        let slot = match self.free.pop() {
            Some(slot) => {
                self.entries[slot as usize] = entry;
                slot
            }
            None => {
                self.entries.push(entry);
                self.entries.len() as u32 - 1
            }
        };
        let entries = &self.entries;
        self.table.insert_unique(hash, slot, |&slot| {
            entries[slot as usize].as_ref().map_or(0, |entry| entry.hash)
        });
        slot
    }

    fn remove(&mut self, slot: u32) {
        let Some(entry) = self.entries[slot as usize].take() else {
            return;
        };
        if let Ok(found) = self.table.find_entry(entry.hash, |&other| other == slot) {
            found.remove();
        }
        self.free.push(slot);
        self.stored_bytes -= entry.stored_bytes;
        self.removed.push((entry.hash, entry.key));
    }

    fn timers(&mut self, timer: Timer) -> (&mut BTreeSet<(Timestamp, u32)>, Timestamp) {
        match timer {
            Timer::Event(time) => (&mut self.event_time_timers, time),
            Timer::Clock(time) => (&mut self.processing_time_timers, time),
        }
    }

    fn set(&mut self, slot: u32, timer: Timer) {
        let (timers, time) = self.timers(timer);
        if timers.insert((time, slot)) {
            self.get(slot).timers.push(timer);
        }
    }

    fn cancel(&mut self, slot: u32, timer: Timer) {
        let (timers, time) = self.timers(timer);
        if timers.remove(&(time, slot)) {
            self.get(slot).timers.retain(|other| *other != timer);
        }
    }

    fn mark_changed(&mut self, slot: u32) {
        if !std::mem::replace(&mut self.get(slot).changed, true) {
            self.changed.push(slot);
        }
    }

    /// Removes a forgotten key after its last timer, unless a timer has given it new state.
    fn remove_if_forgotten(&mut self, slot: u32) {
        let serialized = |state: &S| {
            let mut bytes = Vec::new();
            state.put(&mut bytes).ok().map(|()| bytes)
        };
        if let Some(entry) = &self.entries[slot as usize]
            && entry.is_forgotten
            && entry.timers.is_empty()
            && serialized(&entry.state).is_some_and(|state| Some(state) == serialized(&S::default()))
        {
            self.remove(slot);
        }
    }

    fn put(&mut self, slot: u32, bytes: &mut Vec<u8>) -> Result<(), String> {
        let Some(entry) = &mut self.entries[slot as usize] else {
            return Ok(());
        };
        let start = bytes.len();
        bytes.extend_from_slice(&entry.hash.to_le_bytes());
        bytes.push(1);
        entry.key.put(bytes);
        let mut state = Vec::new();
        entry.state.put(&mut state)?;
        put_bytes(bytes, &state);
        bytes.extend_from_slice(&(entry.timers.len() as u32).to_le_bytes());
        for timer in &entry.timers {
            let (clock, time) = match timer {
                Timer::Event(time) => (0, time),
                Timer::Clock(time) => (1, time),
            };
            bytes.push(clock);
            bytes.extend_from_slice(&time.millis().to_le_bytes());
        }
        self.stored_bytes -= std::mem::replace(&mut entry.stored_bytes, bytes.len() - start);
        self.stored_bytes += entry.stored_bytes;
        Ok(())
    }

    /// Restores an entry, replacing any earlier one for its key.
    fn read(&mut self, reader: &mut Reader<'_>) -> Result<(), String> {
        let truncated = || "the stored state of a key is truncated".to_owned();
        let hash = reader.u64().ok_or_else(truncated)?;
        let is_present = reader.u8().ok_or_else(truncated)? == 1;
        let key = K::get(reader).ok_or(KEY_TYPE_CHANGED)?;
        if let Some(slot) = self.find(hash, &key) {
            for timer in std::mem::take(&mut self.get(slot).timers) {
                let (timers, time) = self.timers(timer);
                timers.remove(&(time, slot));
            }
            self.remove(slot);
        }
        if is_present {
            let slot = self.slot(hash, &key);
            self.get(slot).state = S::get(reader.bytes().ok_or_else(truncated)?)?;
            for _ in 0..reader.u32().ok_or_else(truncated)? {
                let clock = reader.u8().ok_or_else(truncated)? == 1;
                let time = Timestamp::from_millis(reader.i64().ok_or_else(truncated)?);
                self.set(slot, if clock { Timer::Clock(time) } else { Timer::Event(time) });
            }
        }
        self.removed.clear();
        Ok(())
    }
}

pub(super) struct Processor<K, T, P: Process<K, T>> {
    process: P,
    entries: Entries<K, P::State>,
    effects: Effects<P::Output>,
    watermark: EventTime,
    now_ms: i64,
    restored_watermarks: RestoredWatermarks,
    hashes: Vec<u64>,
    /// The number of late records in the current batch, and the first one.
    late: Option<(u64, String)>,
    key_fingerprint: u32,
    marker: PhantomData<fn() -> T>,
}

impl<K: Key, T: Record, P: Process<K, T>> Processor<K, T, P> {
    pub(super) fn new(process: P, step: &str, side_outputs: Rc<SideOutputs>) -> Processor<K, T, P> {
        Processor {
            process,
            entries: Entries::new(),
            effects: Effects {
                rows: Rows::new(),
                side_outputs,
                dead_letters: DeadLetters::new(step),
                timers: Vec::new(),
                rejected: None,
                forget: false,
                is_late: false,
            },
            watermark: BEGINNING,
            now_ms: 0,
            restored_watermarks: RestoredWatermarks::default(),
            hashes: Vec::new(),
            late: None,
            key_fingerprint: type_fingerprint::<K>(),
            marker: PhantomData,
        }
    }

    /// Calls the user function for a key and applies its effects. `describe` formats its input.
    fn call(
        &mut self,
        slot: u32,
        output: &mut Output,
        call: impl FnOnce(&mut P, &mut P::State, &mut Context<'_, K, P::Output>),
        describe: impl Fn(&K) -> String,
    ) {
        let entry = self.entries.get(slot);
        let floor = self.restored_watermarks.for_hash(entry.hash);
        let mut context = Context {
            key: &entry.key,
            watermark: self.watermark.max(floor),
            now_ms: self.now_ms,
            effects: &mut self.effects,
            output,
        };
        call(&mut self.process, &mut entry.state, &mut context);
        if let Some(reason) = self.effects.rejected.take() {
            self.effects.dead_letters.reject(reason, describe(&entry.key));
        }
        if std::mem::take(&mut self.effects.is_late) {
            self.late.get_or_insert_with(|| (0, describe(&entry.key))).0 += 1;
        }
        let forget = std::mem::take(&mut self.effects.forget);
        if forget {
            (entry.state, entry.is_forgotten) = (P::State::default(), true);
        }
        for (timer, set) in self.effects.timers.drain(..) {
            match set {
                true => self.entries.set(slot, timer),
                false => self.entries.cancel(slot, timer),
            }
        }
        if forget && self.entries.get(slot).timers.is_empty() {
            self.entries.remove(slot);
        } else {
            self.entries.mark_changed(slot);
        }
    }

    fn fire(&mut self, slot: u32, timer: Timer, output: &mut Output) {
        self.entries.cancel(slot, timer);
        let call = |process: &mut P, state: &mut P::State, context: &mut Context<'_, K, P::Output>| {
            process.timer(timer, state, context);
        };
        self.call(slot, output, call, |key| {
            let mut rows = Rows::new();
            rows.push(key);
            rows.take()
                .map_or_else(String::new, |batch| row_text(&batch, 0..K::WIDTH, 0))
        });
        self.entries.remove_if_forgotten(slot);
    }

    fn flush(&mut self, output: &mut Output) {
        self.effects.rows.flush(0, output);
        self.effects.side_outputs.flush(output);
        self.effects.dead_letters.flush(output);
        if let Some((rows, first)) = self.late.take() {
            output.warn(TOO_LATE, rows, first);
        }
    }
}

impl<K: Key, T: Record, P: Process<K, T>> Operator for Processor<K, T, P> {
    /// The batch has the key columns, then the record's.
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let mut hashes = std::mem::take(&mut self.hashes);
        key::hashes(&batch, &(0..K::WIDTH).collect::<Vec<_>>(), &mut hashes);
        for_each(batch.columns(), batch.num_rows(), |row, (key, record): &(K, T)| {
            let slot = self.entries.slot(hashes[row], key);
            self.entries.get(slot).is_forgotten = false;
            let call = |process: &mut P, state: &mut P::State, context: &mut Context<'_, K, P::Output>| {
                process.record(record, state, context);
            };
            self.call(slot, output, call, |_| {
                row_text(&batch, K::WIDTH..K::WIDTH + T::WIDTH, row)
            });
        });
        self.hashes = hashes;
        self.flush(output);
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        self.watermark = watermark;
        self.restored_watermarks.release(watermark);
        let set = self.entries.event_time_timers.len() as u64;
        let mut fired = 0;
        while let Some(&(time, slot)) = self.entries.event_time_timers.first()
            && time.millis() <= watermark
        {
            self.fire(slot, Timer::Event(time), output);
            fired += 1;
            if watermark == END && fired > set + TIMERS_AFTER_END_MAX {
                let message = "timers keep setting new timers after the end of the input; check Context::is_end before \
                     setting one";
                return Err(OperatorError(message.to_owned()));
            }
        }
        self.flush(output);
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, output: &mut Output) -> Result<Option<i64>, OperatorError> {
        self.now_ms = self.now_ms.max(now_ms);
        // Timers that are set during this call fire at the next one.
        let later = self
            .entries
            .processing_time_timers
            .split_off(&(Timestamp::from_millis(self.now_ms + 1), 0));
        let due = std::mem::replace(&mut self.entries.processing_time_timers, later);
        for &(time, slot) in &due {
            debug_assert!(time.millis() <= self.now_ms);
            // An earlier timer may have cancelled this one.
            let current = self.entries.entries[slot as usize].as_ref();
            if current.is_some_and(|entry| entry.timers.contains(&Timer::Clock(time))) {
                self.entries.processing_time_timers.insert((time, slot));
                self.fire(slot, Timer::Clock(time), output);
            }
        }
        self.flush(output);
        Ok(None)
    }

    fn clock_timer(&self) -> Option<i64> {
        let next = self.entries.processing_time_timers.first();
        Some(next.map_or(i64::MAX, |(time, _)| time.millis()))
    }

    fn tells_late(&self) -> bool {
        false
    }

    fn watermark_delay_ms(&self) -> i64 {
        millis(self.process.delay())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.restored_watermarks.snapshot(self.watermark, writer);
        let changed = std::mem::take(&mut self.entries.changed);
        let mut removed = std::mem::take(&mut self.entries.removed);
        let mut slots: Vec<(u16, u32)> = Vec::new();
        for slot in changed {
            if let Some(entry) = &mut self.entries.entries[slot as usize]
                && std::mem::take(&mut entry.changed)
            {
                slots.push((key::group(entry.hash), slot));
            }
        }
        if writer.is_base() {
            removed.clear();
            let entries = self.entries.entries.iter().enumerate();
            let all = entries.filter_map(|(slot, entry)| Some((key::group(entry.as_ref()?.hash), slot as u32)));
            slots = all.collect();
        }
        // Write deletions first, because a deleted key may have been created again.
        for (hash, key) in removed {
            writer.block(key::group(hash), |bytes| {
                bytes.extend_from_slice(&self.key_fingerprint.to_le_bytes());
                bytes.extend_from_slice(&hash.to_le_bytes());
                bytes.push(0);
                key.put(bytes);
            });
        }
        slots.sort_unstable();
        let mut failure = None;
        for slots in slots.chunk_by(|(left, _), (other, _)| left == other) {
            writer.block(slots[0].0, |bytes| {
                bytes.extend_from_slice(&self.key_fingerprint.to_le_bytes());
                for (_, slot) in slots {
                    failure = failure.take().or(self.entries.put(*slot, bytes).err());
                }
            });
        }
        failure.map_or(Ok(()), |error| {
            Err(OperatorError(format!("failed to serialize state: {error}")))
        })
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let restore_error =
            |reason: String| OperatorError(format!("failed to restore state from the snapshot: {reason}"));
        for block in &part.common {
            self.restored_watermarks
                .deserialize(block)
                .ok_or_else(|| restore_error("the stored watermark is truncated".to_owned()))?;
        }
        for (_, block) in &part.blocks {
            let mut reader = Reader(block);
            if reader.u32() != Some(self.key_fingerprint) {
                return Err(restore_error(KEY_TYPE_CHANGED.to_owned()));
            }
            while !reader.is_empty() {
                self.entries.read(&mut reader).map_err(restore_error)?;
            }
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        let entries = self.entries.entries.capacity() * (size_of::<Option<Entry<K, P::State>>>() + 5);
        entries
            + self.entries.stored_bytes
            + (self.entries.event_time_timers.len() + self.entries.processing_time_timers.len()) * TIMER_BYTES
    }

    fn state_entries(&self) -> usize {
        self.entries.entries.len() + self.entries.event_time_timers.len() + self.entries.processing_time_timers.len()
    }
}

impl<K, T, P: Process<K, T>> fmt::Debug for Processor<K, T, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Processor({})", std::any::type_name::<P>())
    }
}
