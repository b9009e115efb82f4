//! The source operator. It reads this worker's *splits* (files or partitions) round-robin, and stamps each batch with
//! the watermark and the current *epoch*, the interval between two snapshots. At the end of each epoch, it stores the
//! read position of each split.

use std::collections::{BTreeMap, HashSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use arrow_array::{Array, RecordBatch};
use proffer_errors::with_causes;
use timely::dataflow::operators::Capability;

use super::alignment::{Aligner, PAUSE_PREFIX};
use super::context::{ReadLimit, WorkerContext};
use super::dropped_rows::DroppedRows;
use super::graph::{EventTimes, run_chain};
use super::metrics::{Meter, micros};
use super::source_dependencies::SourceDependencies;
use super::source_progress::{Activity, SourceProgress, TimeCoverage};
use super::source_restore;
use super::split::{RETRY_BACKOFF, ReadExtent, SplitCheckpoint, SplitReader};
use super::split_status::{self, SplitStatus};
use super::timestamp::Time;
use super::watermark::{STALL_PREFIX, WatermarkGenerator};
use crate::batch::{BEGINNING, END, EventTime, row_text};
use crate::connect::{ConnectError, EndReason, Progress, ReadResult, Rejected, Source};
use crate::operators::{Operator, Output};
use crate::read_result::rejected_batch;
use crate::state::{LAST, Writer};
use crate::{changes, key};

const DISCOVERY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a source may read before it yields to other operators.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The bounds of the polling backoff of an idle source.
const IDLE_BACKOFF_MIN: Duration = Duration::from_millis(1);
const IDLE_BACKOFF_MAX: Duration = Duration::from_millis(20);
/// How long a source waits for lookup tables to load before it reports the wait.
const WAIT_REPORT_DELAY: Duration = Duration::from_millis(500);

/// One worker's instance of a source. `head` and `tail` are stateless operators that run before and after event time is
/// extracted. `participant` is the source's index in the snapshot tracker.
pub(super) struct SourceVertex {
    name: String,
    source: Box<dyn Source>,
    head: Vec<Box<dyn Operator>>,
    event_time: Option<WatermarkGenerator>,
    tail: Vec<Box<dyn Operator>>,
    participant: usize,
    shared: WorkerContext,
    meter: Meter,
    /// Restored checkpoints of splits that have not been discovered yet.
    restored: BTreeMap<String, SplitCheckpoint>,
    splits: Vec<SplitReader>,
    next_split: usize,
    /// The names of all discovered splits, including those of other workers.
    known_splits: HashSet<String>,
    is_discovery_complete: bool,
    /// True if the source itself, and not a drain, has completed the discovery.
    has_fixed_splits: bool,
    /// True once the source has caught up. Its further rows may be newer than its last listing.
    is_live: bool,
    /// True if a split has vanished since the last snapshot, which only a base can record.
    needs_base: bool,
    /// True if the restored snapshot does not have the source.
    is_new: bool,
    /// True after the first successful discovery.
    has_discovered: bool,
    /// True once a split has returned records, or has reached its end.
    has_reached_input: bool,
    discover_at: Instant,
    epoch: u64,
    source_index: usize,
    dependencies: SourceDependencies,
    /// `None` if no operator waits for the source's watermark.
    aligner: Option<Aligner>,
    /// The time since which the source has waited for lookup tables; `None` once it has started to read.
    waiting_since: Option<Instant>,
    /// The epoch in which the source finished reading the data that existed at the start of the job.
    caught_up_epoch: Option<u64>,
    /// The time when the source last read rows or had an error.
    last_active: Instant,
    watermark: EventTime,
    backpressured_since: Option<Instant>,
    idle_backoff: Duration,
    is_failing: bool,
    /// The last reported message about missing input.
    missing_input: Option<String>,
    /// True if the last discovery failed. Reads of the known splits may still succeed.
    is_discovery_failing: bool,
    /// The last reported message about a stalled watermark.
    stall: Option<String>,
    stall_check_at: Instant,
    draining: bool,
    phase: Phase,
}

/// The part of a source in a [migration](super::migration).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Stays in the first epoch until it has read its whole input.
    Reloading,
    /// Reads nothing until the first epoch is committed.
    Paused,
    Running,
}

/// Sends a batch to an output port.
type Emit<'a> = dyn FnMut(&[Capability<Time>; 2], usize, RecordBatch) + 'a;

impl SourceVertex {
    pub(super) fn new(
        name: String,
        mut source: Box<dyn Source>,
        head: Vec<Box<dyn Operator>>,
        event_times: Option<EventTimes>,
        tail: Vec<Box<dyn Operator>>,
        shared: WorkerContext,
    ) -> Result<SourceVertex, String> {
        source.set_names(&shared.job, &name);
        let restored = source_restore::checkpoints(&name, &mut *source, &shared)?;
        let is_new = restored.is_none();
        let mut restored = restored.unwrap_or_default();
        let (source_index, dependencies) = shared
            .source_progress
            .find(&name)
            .ok_or("the source is not in the job graph")?;
        let mut phase = match shared.migration.pauses_sources() {
            true => Phase::Paused,
            false => Phase::Running,
        };
        if shared.migration.reloads.contains(&name) {
            let keeps_positions = source.reload();
            restored.retain(|_, checkpoint| {
                checkpoint.extent = ReadExtent::Partial;
                keeps_positions
            });
            // A source that waits for lookup tables must start in a later epoch than they do.
            if keeps_positions || dependencies.tables.is_empty() {
                phase = Phase::Reloading;
            }
        }
        if restored.is_empty() {
            source.check_input().map_err(|error| with_causes(&error))?;
        }
        let was_caught_up = !restored.is_empty()
            && restored
                .values()
                .all(|checkpoint| checkpoint.extent != ReadExtent::Partial);
        let all = restored.clone();
        restored.retain(|name, _| owner(name, shared.peers) == shared.index);
        let unfinished = restored
            .iter()
            .filter(|(_, checkpoint)| checkpoint.extent != ReadExtent::Ended);
        if !is_new {
            source.begun(&unfinished.map(|(name, _)| name.as_str()).collect::<Vec<_>>());
        }
        let read = all
            .iter()
            .map(|(name, checkpoint)| (name.as_str(), checkpoint.position.as_slice()));
        source.read_before(&read.collect::<Vec<_>>());
        let watermark = if shared.without_watermark.contains(&name) {
            END
        } else {
            BEGINNING
        };
        let mut event_time = event_times.map(|times| WatermarkGenerator::new(times, dependencies.triggers.clone()));
        if let Some(watermark) = &mut event_time {
            let mut resets = shared.migration.resets.iter();
            watermark.may_start_in_future = !resets.any(|reset| reset.source == name && reset.to.is_none());
            restored
                .values()
                .for_each(|checkpoint| watermark.restore(checkpoint.max_event_time));
        }
        let finished = shared.restore.borrow().is_finished();
        let must_wait = !finished && phase != Phase::Reloading && !dependencies.tables.is_empty();
        let participant = shared.tracker.borrow_mut().add(&name);
        Ok(SourceVertex {
            meter: shared.meter(&name),
            name,
            source,
            head,
            event_time,
            tail,
            participant,
            restored,
            splits: Vec::new(),
            next_split: 0,
            known_splits: HashSet::new(),
            is_discovery_complete: finished,
            has_discovered: finished,
            has_fixed_splits: finished,
            is_live: false,
            is_new,
            needs_base: false,
            has_reached_input: false,
            discover_at: Instant::now(),
            epoch: shared.epoch.get(),
            source_index,
            aligner: (!dependencies.aligned_with.is_empty()).then(|| Aligner::new(source_index, Instant::now())),
            dependencies,
            waiting_since: must_wait.then(Instant::now),
            caught_up_epoch: was_caught_up.then_some(shared.restored_epoch),
            last_active: Instant::now(),
            watermark,
            backpressured_since: None,
            idle_backoff: IDLE_BACKOFF_MIN,
            is_failing: false,
            missing_input: None,
            is_discovery_failing: false,
            stall: None,
            stall_check_at: Instant::now(),
            draining: false,
            phase,
            shared,
        })
    }

    /// Reads for one time slice. Passes batches to `emit`, stamped with the time of `capability` (timely's permit to
    /// send at a timestamp). Returns the delay until the next time slice, or `None` if the source has ended.
    pub(super) fn poll(
        &mut self,
        capability: &mut Option<[Capability<Time>; 2]>,
        emit: &mut Emit<'_>,
    ) -> Option<Duration> {
        let capabilities = capability.as_mut()?;
        let started_at = Instant::now();
        // Another source may have finished and closed its windows, so a stop comes too late to interrupt the drain.
        if self.is_drain_complete() {
            self.finish();
            *capability = None;
            return None;
        }
        if self.is_new && !self.has_discovered {
            // Even a paused source stores its first splits. After a restart, they would count as added later.
            self.discover_splits(started_at);
        }
        if self.phase == Phase::Reloading && self.has_caught_up() {
            self.phase = Phase::Paused;
        }
        if self.phase != Phase::Reloading {
            self.advance_epoch();
        }
        self.downgrade(capabilities);
        match (self.phase, self.shared.read_limit.get()) {
            (Phase::Reloading, _) | (Phase::Running, ReadLimit::Unlimited) => {}
            (Phase::Running, ReadLimit::Drain) => self.drain(),
            (Phase::Running, ReadLimit::Stop) => {
                self.draining = false;
                return Some(IDLE_BACKOFF_MAX);
            }
            (Phase::Paused, _) => {
                if self.epoch == self.shared.restored_epoch + 1 {
                    self.shared.end_epoch_early.set(true);
                }
                return Some(IDLE_BACKOFF_MAX);
            }
        }
        self.discover_splits(started_at);
        if self.waiting_since.is_some_and(|since| !self.are_tables_loaded(since)) {
            self.open_splits(started_at);
            return Some(IDLE_BACKOFF_MAX);
        }
        self.align();
        let (mut has_records, mut empty_reads) = (false, 0);
        let mut output = Output::default();
        let more = loop {
            let index = match empty_reads < self.splits.len() && self.may_read(started_at) {
                true => self.next_readable_split(started_at),
                false => None,
            };
            let Some(index) = index else { break false };
            let read = self.read(index, &mut output);
            has_records |= read != ReadOutcome::Nothing;
            empty_reads = if read == ReadOutcome::More { 0 } else { empty_reads + 1 };
            for (port, batch) in output.drain() {
                let rows = if port == 0 { batch.num_rows() as u64 } else { 0 };
                self.meter.update(|metrics| metrics.rows_out += rows);
                emit(capabilities, port, batch);
            }
            // Advancing the watermark visits every split, which would make a round of empty reads quadratic.
            if read != ReadOutcome::Nothing {
                self.advance_watermark();
                self.downgrade(capabilities);
                self.align();
            }
            if started_at.elapsed() >= TIME_SLICE {
                break empty_reads < self.splits.len();
            }
        };
        self.forget_vanished_splits();
        self.align();
        let activity = self.advance_watermark();
        self.downgrade(capabilities);
        self.publish_progress(activity);
        self.report_stall(started_at);
        self.meter.record_busy_time(started_at);
        if self.may_finish() {
            self.finish();
            *capability = None;
            return None;
        }
        self.idle_backoff = if has_records {
            IDLE_BACKOFF_MIN
        } else {
            (self.idle_backoff * 2).min(IDLE_BACKOFF_MAX)
        };
        Some(if more && self.shared.may_read() {
            Duration::ZERO
        } else {
            self.idle_backoff
        })
    }

    fn is_exhausted(&self) -> bool {
        self.is_discovery_complete && self.splits.iter().all(SplitReader::is_finished)
    }

    /// A finished source closes its windows for good. So in a drain, which may be interrupted, it waits for all others.
    fn may_finish(&self) -> bool {
        let is_complete = |split: &SplitReader| split.end == Some(EndReason::Complete);
        let has_ended = self.has_fixed_splits && self.splits.iter().all(is_complete);
        has_ended || self.is_drain_complete()
    }

    fn is_drain_complete(&self) -> bool {
        self.draining && self.shared.source_progress.are_all_exhausted()
    }

    fn forget_vanished_splits(&mut self) {
        for split in self
            .splits
            .extract_if(.., |split| split.end == Some(EndReason::Vanished))
        {
            tracing::warn!(
                source = self.name,
                split = split.name,
                "skipping a split that no longer exists"
            );
            self.known_splits.remove(&split.name);
            self.needs_base = true;
        }
    }

    pub(super) fn list_splits(&mut self) -> Vec<SplitStatus> {
        let times = self.event_time.as_ref();
        split_status::list(&self.name, self.shared.index, &*self.source, &mut self.splits, times)
    }

    /// Pauses the splits that are far ahead in event time, and reports a long pause.
    fn align(&mut self) {
        let Some(aligner) = &mut self.aligner else { return };
        // Other sources wait for these to load, and no snapshot is committed during a reload.
        let may_pause = self.phase == Phase::Running && !self.dependencies.is_awaited;
        let unfinished = self.splits.iter_mut().filter(|split| !split.is_finished());
        let (paces, now) = (unfinished.map(|split| &mut split.pace).collect(), Instant::now());
        aligner.align(paces, may_pause, &self.shared.source_progress, now);
        if aligner.update_report(now) {
            let awaited = aligner.reported();
            self.report_pause(awaited);
        }
    }

    fn report_pause(&self, awaited: Option<usize>) {
        let text = awaited.map(|awaited| match awaited == self.source_index {
            true => "some of its files or partitions wait for the others to catch up in event time".to_owned(),
            false => {
                let awaited = self.shared.source_progress.name(awaited);
                format!("waits for source {awaited} to catch up in event time")
            }
        });
        self.shared
            .report_problem(&format!("{PAUSE_PREFIX}{}", self.name), text);
    }

    /// Returns true once the lookup tables are loaded, and this source's rows would be processed after the tables'
    /// rows.
    fn are_tables_loaded(&mut self, since: Instant) -> bool {
        let source_progress = &self.shared.source_progress;
        let tables = self.dependencies.tables.iter();
        let missing = tables
            .clone()
            .find(|table| source_progress.caught_up_epoch(**table).is_none());
        if let Some(&table) = missing {
            if since.elapsed() >= WAIT_REPORT_DELAY && !std::mem::replace(&mut self.is_failing, true) {
                let table = source_progress.name(table);
                let problem = format!("waiting for lookup table {table} to finish its initial load");
                self.shared.report_problem(&self.name, Some(problem));
            }
            return false;
        }
        // Operators process epochs in order, so the stream must start in a later epoch than the tables.
        if tables.filter_map(|table| source_progress.caught_up_epoch(*table)).max() >= Some(self.epoch) {
            self.shared.end_epoch_early.set(true);
            return false;
        }
        self.waiting_since = None;
        self.last_active = Instant::now();
        self.report_recovery();
        true
    }

    /// Opens the known splits without reading, so that records that arrive meanwhile are not skipped.
    fn open_splits(&mut self, now: Instant) {
        for index in 0..self.splits.len() {
            let split = &mut self.splits[index];
            if split.split.is_none()
                && split.is_readable(now)
                && let Some(error) = split.open(&mut *self.source, self.draining).err()
            {
                split.schedule_retry(&ReadResult::default());
                self.handle_error(&error);
            }
        }
    }

    /// Reports recovery after a success, unless another problem remains.
    fn report_recovery(&mut self) {
        let all_healthy = || self.splits.iter().all(|split| split.retry_at.is_none());
        if self.is_failing && self.waiting_since.is_none() && !self.is_discovery_failing && all_healthy() {
            self.is_failing = false;
            self.shared.report_problem(&self.name, self.missing_input.clone());
        }
    }

    /// Returns true if the source has reached its input, and has no error. Input that is yet to arrive is none.
    pub(super) fn is_working(&self) -> bool {
        let has_error = self.is_discovery_failing || self.splits.iter().any(|split| split.retry_at.is_some());
        let has_nothing_to_read = self.waiting_since.is_some() || self.splits.iter().all(SplitReader::is_finished);
        self.has_discovered && !has_error && (self.has_reached_input || has_nothing_to_read)
    }

    /// Returns true once this worker has read the input that existed at the start of the job.
    fn has_caught_up(&self) -> bool {
        let has_splits = self.has_discovered && (self.is_discovery_complete || !self.known_splits.is_empty());
        has_splits && self.splits.iter().all(|split| split.caught_up || split.is_finished())
    }

    /// Publishes this source's progress to other workers and sources.
    fn publish_progress(&mut self, activity: Activity) {
        if self.dependencies.is_awaited && self.caught_up_epoch.is_none() && self.has_caught_up() {
            self.caught_up_epoch = Some(self.epoch);
        }
        let is_exhausted = self.is_exhausted();
        let progress = SourceProgress {
            activity: if is_exhausted { Activity::Idle } else { activity },
            is_exhausted,
            watermark: self.watermark,
            caught_up_epoch: self.caught_up_epoch,
            splits: self.splits.len(),
            coverage: self
                .event_time
                .as_ref()
                .map_or(TimeCoverage::NONE, |watermark| watermark.coverage),
        };
        self.shared.source_progress.publish(self.source_index, progress);
    }

    fn may_read(&mut self, now: Instant) -> bool {
        let allowed = self.shared.may_read();
        match (allowed, self.backpressured_since) {
            (false, None) => self.backpressured_since = Some(now),
            (true, Some(since)) => {
                self.backpressured_since = None;
                self.meter
                    .update(|metrics| metrics.held_back_us += micros(since.elapsed()));
            }
            _ => {}
        }
        allowed
    }

    fn advance_epoch(&mut self) {
        let epoch = self.shared.epoch.get();
        if epoch > self.epoch {
            // If epochs were skipped, the rows read so far belong to the first of them, whose snapshot must include
            // them.
            self.snapshot(self.epoch, epoch - 1);
            self.epoch = epoch;
        }
    }

    fn drain(&mut self) {
        if !std::mem::replace(&mut self.draining, true) {
            self.discover_at = Instant::now();
            let open = self.splits.iter_mut().filter_map(|split| split.split.as_mut());
            open.for_each(|split| split.drain());
        }
    }

    fn finish(&mut self) {
        self.publish_progress(Activity::Idle);
        self.set_stall(None);
        if self.aligner.as_ref().and_then(Aligner::reported).is_some() {
            self.report_pause(None);
        }
        self.snapshot(self.epoch, LAST);
        self.meter.update(|metrics| metrics.watermark_ms = None);
    }

    fn snapshot(&mut self, epoch: u64, through: u64) {
        let tracker = Rc::clone(&self.shared.tracker);
        let mut writer = tracker.borrow().writer(self.participant, epoch);
        self.write(&mut writer);
        tracker.borrow_mut().deliver(self.participant, through, writer);
    }

    fn write(&mut self, writer: &mut Writer) {
        if std::mem::take(&mut self.needs_base) {
            writer.force_base();
        }
        let base = writer.is_base();
        // A position can move without rows, for example to the start offset of a split.
        for split in &mut self.splits {
            split.is_dirty |= split.checkpoint().position != split.stored_position;
        }
        let dirty: Vec<_> = self.splits.iter_mut().filter(|split| base || split.is_dirty).collect();
        if dirty.is_empty() && !base {
            return;
        }
        let epoch = writer.epoch();
        writer.common(|bytes| {
            for split in dirty {
                let checkpoint = split.checkpoint();
                checkpoint.encode(&split.name, bytes);
                split.stored_position.clone_from(&checkpoint.position);
                if std::mem::take(&mut split.is_dirty) {
                    split.uncommitted.push_back((epoch, checkpoint.position));
                }
            }
            // Keep the checkpoints of missing splits, which may reappear.
            if base {
                self.restored
                    .iter()
                    .for_each(|(name, checkpoint)| checkpoint.encode(name, bytes));
            }
        });
    }

    /// Notifies the splits of the positions that the snapshot of `epoch` has committed.
    pub(super) fn committed(&mut self, epoch: u64) {
        if epoch > self.shared.restored_epoch {
            self.phase = Phase::Running;
        }
        for split in &mut self.splits {
            let count = split.uncommitted.partition_point(|(stored_in, _)| *stored_in <= epoch);
            if let (Some((_, position)), Some(split)) = (split.uncommitted.drain(..count).next_back(), &mut split.split)
            {
                split.committed(&position);
            }
        }
    }

    fn discover_splits(&mut self, now: Instant) {
        if self.is_discovery_complete || now < self.discover_at {
            return;
        }
        if self.draining && !self.source.prepare_last_look() {
            self.discover_at = now + IDLE_BACKOFF_MAX;
            return;
        }
        self.discover_at = now + DISCOVERY_INTERVAL;
        let global_progress = self.shared.source_progress.global_progress(self.source_index);
        let discovered = match self.source.discover() {
            Ok(discovered) => discovered,
            Err(ConnectError::Busy) => {
                self.discover_at = now + IDLE_BACKOFF_MAX;
                return;
            }
            Err(error) => {
                self.discover_at = now + RETRY_BACKOFF * 5;
                (self.is_discovery_failing, self.missing_input) = (true, None);
                return self.handle_error(&error);
            }
        };
        (self.has_discovered, self.is_discovery_failing) = (true, false);
        let missing = self.source.missing();
        if missing != self.missing_input {
            self.shared.report_problem(&self.name, missing.clone());
            self.missing_input = missing;
        }
        self.report_recovery();
        self.has_fixed_splits = discovered.complete;
        // Splits that appear during a drain are ignored.
        self.is_discovery_complete = discovered.complete || self.draining;
        for name in discovered.splits {
            if self.known_splits.contains(&name) {
                continue;
            }
            self.known_splits.insert(name.clone());
            if owner(&name, self.shared.peers) == self.shared.index {
                let restored = self.restored.remove(&name);
                self.splits.push(SplitReader::new(name, restored));
                self.shared.source_progress.discover(self.source_index);
            }
        }
        if let Some(watermark) = &mut self.event_time {
            // If files arrive continuously, no listing is newer than all discoveries, so accept one made just now.
            if self.source.listed_at().is_some_and(|listed_at| listed_at >= now) {
                watermark.global_progress = global_progress;
            }
            for split in self.splits.iter_mut().filter(|split| !split.is_finished()) {
                split.growth = self.source.growth(&split.name);
            }
        }
    }

    /// Picks the next readable split, round-robin.
    fn next_readable_split(&mut self, now: Instant) -> Option<usize> {
        let count = self.splits.len();
        let index = (0..count)
            .map(|offset| (self.next_split + offset) % count)
            .find(|&index| self.splits[index].is_readable(now))?;
        self.next_split = index + 1;
        Some(index)
    }

    fn read(&mut self, index: usize, output: &mut Output) -> ReadOutcome {
        let mut result = ReadResult::default();
        let mut is_waiting = false;
        match self.splits[index].read(&mut *self.source, self.draining, &mut result) {
            Ok(progress) => {
                let split = &mut self.splits[index];
                split.record_progress(progress, &result);
                self.has_reached_input |= result.has_records() || split.idle_since.is_some();
                is_waiting = progress == Progress::Waiting;
                if self.draining && is_waiting {
                    split.end = Some(EndReason::Drained);
                }
                self.report_recovery();
            }
            Err(error) => {
                self.splits[index].schedule_retry(&result);
                self.handle_error(&error);
            }
        }
        if self.aligner.is_some() {
            let split = &mut self.splits[index];
            let (is_at_end, is_failing) = (split.idle_since.is_some(), split.retry_at.is_some());
            split.pace.record_read(is_at_end, is_failing, Instant::now());
        }
        match self.process(index, result, output) {
            false => ReadOutcome::Nothing,
            true if is_waiting => ReadOutcome::All,
            true => ReadOutcome::More,
        }
    }

    fn process(&mut self, index: usize, result: ReadResult, output: &mut Output) -> bool {
        let has_records = result.has_records();
        if has_records {
            self.last_active = Instant::now();
        }
        let batches = result.batches.iter().filter(|batch| !changes::is_truncation(batch));
        let rows: usize = batches.map(RecordBatch::num_rows).sum();
        self.meter.update(|metrics| {
            metrics.rows_in += rows as u64;
            metrics.bytes_in += result.bytes;
            metrics.rejected += result.rejected.len() as u64;
        });
        if !result.rejected.is_empty() {
            let mut dropped_rows = self.shared.dropped_rows.borrow_mut();
            for Rejected { reason, place, .. } in &result.rejected {
                dropped_rows.add(&self.name, reason, 1, || place.clone());
            }
            output.emit_to(1, rejected_batch(&self.name, &result.rejected, now_ms()));
        }
        let mut head_output = Output::default();
        for batch in result.batches {
            if let Err(error) = run_chain(&mut self.head, batch, &mut head_output) {
                self.shared.fail(&self.name, error);
            }
        }
        for (port, batch) in head_output.drain() {
            if port > 0 || changes::is_truncation(&batch) {
                output.emit_to(port, batch);
                continue;
            }
            if let Some(watermark) = &mut self.event_time {
                let outliers = watermark.observe(&mut self.splits[index], &batch);
                if let Some(&first) = outliers.first() {
                    let text = || row_text(&batch, 0..batch.num_columns(), first);
                    let mut counters = self.shared.dropped_rows.borrow_mut();
                    counters.add(&self.name, DroppedRows::FUTURE, outliers.len() as u64, text);
                }
                if let Some(aligner) = &mut self.aligner {
                    aligner.observe(&mut self.splits[index].pace, &batch, watermark.column());
                }
                let column = batch.column(watermark.column());
                if column.null_count() > 0 {
                    let first = || (0..column.len()).find(|row| column.is_null(*row)).unwrap_or(0);
                    let text = || row_text(&batch, 0..batch.num_columns(), first());
                    let rows = column.null_count() as u64;
                    self.shared
                        .dropped_rows
                        .borrow_mut()
                        .add(&self.name, DroppedRows::TIMELESS, rows, text);
                }
            }
            if let Err(error) = run_chain(&mut self.tail, batch, output) {
                self.shared.fail(&self.name, error);
            }
        }
        self.shared.count_warnings(&self.name, &self.meter, &mut head_output);
        self.shared.count_warnings(&self.name, &self.meter, output);
        if let Some(watermark) = &mut self.event_time {
            watermark.observe_end(&mut self.splits[index]);
        }
        has_records
    }

    fn handle_error(&mut self, error: &ConnectError) {
        if matches!(error, ConnectError::Hopeless { .. }) {
            return self.shared.fail(&self.name, with_causes(error));
        }
        self.is_failing = true;
        self.last_active = Instant::now();
        self.shared.report_error(&self.name, "", error);
    }

    fn advance_watermark(&mut self) -> Activity {
        self.is_live = self.is_live || self.has_caught_up();
        let needs_listing = self.is_live && !self.is_discovery_complete && self.aligner.is_some();
        let Some(watermark) = &mut self.event_time else {
            return Activity::Reading;
        };
        let source_progress = &self.shared.source_progress;
        let is_listed = |listed_at| listed_at > source_progress.discovered_at(self.source_index);
        if self.has_discovered && (self.is_discovery_complete || self.source.listed_at().is_none_or(is_listed)) {
            watermark.global_progress = source_progress.global_progress(self.source_index);
        }
        let has_listed_since = |time| !needs_listing || self.source.has_listed_since(time);
        let activity = watermark.advance(&self.splits, self.last_active, has_listed_since);
        self.watermark = self.watermark.max(watermark.current);
        activity
    }

    /// Reports that the watermark has stalled or recovered.
    fn report_stall(&mut self, now: Instant) {
        let Some(watermark) = self.event_time.as_mut().filter(|_| now >= self.stall_check_at) else {
            return;
        };
        self.stall_check_at = now + DISCOVERY_INTERVAL;
        let lag = self.shared.source_progress.lag(self.source_index);
        let stall = watermark.stall(&self.splits, lag, &*self.source, now);
        self.set_stall(stall);
    }

    fn set_stall(&mut self, stall: Option<String>) {
        if stall != self.stall {
            self.shared
                .report_problem(&format!("{STALL_PREFIX}{}", self.name), stall.clone());
            self.stall = stall;
        }
    }

    fn downgrade(&self, capabilities: &mut [Capability<Time>; 2]) {
        let time = Time {
            epoch: self.epoch,
            watermark: self.watermark.min(END - 1),
        };
        if *capabilities[0].time() != time {
            capabilities
                .iter_mut()
                .for_each(|capability| capability.downgrade(&time));
            self.meter.set_watermark(time.watermark);
        }
    }
}

/// The outcome of reading a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadOutcome {
    Nothing,
    /// All available rows. Polling again at once would yield tiny batches.
    All,
    /// Rows, and more may be available.
    More,
}

/// Assigns a split to a worker: by the number in its name, which spreads partitions evenly, plus the hash of its
/// prefix.
pub(super) fn owner(split: &str, peers: usize) -> usize {
    let end = split.rfind(|c: char| c.is_ascii_digit()).map_or(0, |last| last + 1);
    let start = split[..end].rfind(|c: char| !c.is_ascii_digit()).map_or(0, |before| {
        before + split[before..].chars().next().map_or(1, char::len_utf8)
    });
    let number: u64 = split[start..end].parse().unwrap_or(0);
    let hash = key::hash_bytes(&split.as_bytes()[..start]) >> 1;
    ((hash.wrapping_add(number)) % peers as u64) as usize
}

pub(super) fn now_ms() -> i64 {
    proffer_units::unix_time::milliseconds(proffer_units::unix_time::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_splits_are_shared_evenly() {
        for prefix in ["", "topic/", "part-00"] {
            let owners: Vec<_> = (0..8).map(|n| owner(&format!("{prefix}{n}"), 4)).collect();
            for index in 0..4 {
                assert_eq!(owners.iter().filter(|&&owner| owner == index).count(), 2, "{owners:?}");
            }
        }
        assert!(owner("ö7ö", 3) < 3 && owner("", 3) < 3 && owner("99999999999999999999999", 3) < 3);
    }
}
