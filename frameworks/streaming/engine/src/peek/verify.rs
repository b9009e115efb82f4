//! Verification of a CREATE statement (*declaration*) that was inferred from a sample of the input. It reads the input
//! with the real source, and corrects the types and options that do not fit.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use proffer_errors::with_causes;

use super::{Declaration, InferredColumn, Input, PeekError, statement};
use crate::batch::{ROWS_MAX, RecordBatch, SchemaRef};
use crate::connect::{ConnectError, Progress, ReadResult, SourceContext, Waker, open_source};
use crate::format::BATCH_BYTES_MAX;
use crate::plan::{Kind, SourceSpec};
use crate::read_result::RejectionKind;
use crate::sql;
use crate::timestamp;

/// The maximum number of bytes to read.
const BYTES_MAX: u64 = 64 << 20;
/// The maximum number of trial reads. A rejected record reports only one wrong column, so each correction needs another
/// read.
const TRIAL_READS_MAX: usize = 12;
/// The polling interval for Kafka brokers and schema registries.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The timeout for a broker or registry that delivers nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The findings of one trial read.
#[derive(Default)]
struct TrialRead {
    /// For each rejection reason, the number of records and the position of the first.
    rejected: BTreeMap<String, (u64, String)>,
    /// For each TIMESTAMP column: its greatest value, and the largest observed out-of-orderness.
    times: BTreeMap<String, (i64, i64)>,
    is_partial: bool,
}

/// Corrects types and options until no record is rejected. Adds comments for the rejections that remain.
pub(super) fn correct_declaration(input: &Input, declaration: &mut Declaration) -> Result<(), PeekError> {
    let mut trial = trial_read(input, declaration)?;
    for _ in 1..TRIAL_READS_MAX {
        let reasons = trial.rejected.iter();
        let corrected = reasons
            .filter(|(reason, (_, location))| correct_rejection(declaration, reason, location))
            .count();
        if corrected == 0 {
            break;
        }
        trial = trial_read(input, declaration)?;
    }
    for column in &mut declaration.columns {
        if let (Some(out_of_orderness), Some((_, seen))) =
            (&mut column.out_of_orderness_ms, trial.times.get(&column.name))
        {
            *out_of_orderness = *seen;
        }
    }
    for (reason, (count, location)) in trial.rejected {
        let comment = format!("Rejected records: {count}, the first at {location}: {reason}");
        declaration.comments.push(comment);
    }
    if trial.is_partial {
        declaration
            .comments
            .push(format!("Only the first {} MiB were checked.", BYTES_MAX >> 20));
    }
    Ok(())
}

/// Tries to remove the cause of a rejection. Returns true if it changed the declaration.
fn correct_rejection(declaration: &mut Declaration, reason: &str, location: &str) -> bool {
    let has = |key: &str, value: &str| declaration.options.contains(&(key, value.to_owned()));
    let (is_parquet, is_csv) = (has("format", "parquet"), has("format", "csv"));
    let kind = RejectionKind::of(reason);
    let is_mistyped = |column: &&mut InferredColumn| kind == Some(RejectionKind::Mistyped { column: &column.name });
    if let Some(column) = declaration.columns.iter_mut().find(is_mistyped) {
        let wider = match column.data_type.as_str() {
            "VARCHAR" if is_parquet => "BYTES",
            "VARCHAR" => return false,
            "BIGINT" => "DOUBLE",
            "DATE" if column.pattern.is_none() => "TIMESTAMP",
            _ => "VARCHAR",
        };
        *column = InferredColumn {
            comment: Some(format!("the value at {location} is not a {}", column.data_type)),
            ..InferredColumn::new(&column.name, wider)
        };
        return true;
    }
    let option = match kind {
        Some(RejectionKind::NotUtf8) if is_csv && !declaration.has_unicode => ("encoding", "windows-1252".to_owned()),
        Some(RejectionKind::TooLong) => ("record_bytes_max", BATCH_BYTES_MAX.to_string()),
        _ => return false,
    };
    let is_new = declaration.options.iter().all(|(key, _)| *key != option.0);
    declaration.options.extend(is_new.then_some(option));
    is_new
}

fn trial_read(input: &Input, declaration: &Declaration) -> Result<TrialRead, PeekError> {
    let script = format!("{}SELECT * FROM {};", statement(input, declaration, true), input.name);
    let invalid = |reason: String| PeekError::Unknown(format!("the inferred declaration is invalid: {reason}"));
    let plan = sql::plan_printed(&script).map_err(|error| invalid(error.to_string()))?;
    let mut trial = TrialRead::default();
    for node in &plan.nodes {
        if let Kind::Source(spec) = &node.kind {
            trial
                .read(spec)
                .map_err(|error| PeekError::Unknown(with_causes(&error)))?;
        }
    }
    Ok(trial)
}

/// Repeats a call while it returns [`ConnectError::Busy`].
pub(super) fn retry<T>(mut call: impl FnMut() -> Result<T, ConnectError>) -> Result<T, ConnectError> {
    let started_at = Instant::now();
    loop {
        match call() {
            Err(ConnectError::Busy) if started_at.elapsed() < IDLE_TIMEOUT => std::thread::sleep(POLL_INTERVAL),
            Err(ConnectError::Busy) => return Err(ConnectError::permanent_msg("timed out waiting for records")),
            result => return result,
        }
    }
}

/// Reads the splits of a bounded source in turn, up to [`BYTES_MAX`]. Returns true if data is left.
pub(super) fn read(
    schema: &SchemaRef,
    options: &BTreeMap<String, String>,
    mut consume: impl FnMut(ReadResult),
) -> Result<bool, ConnectError> {
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = open_source(schema, options, &context)?;
    let names = source.discover()?.splits;
    let mut splits = names
        .iter()
        .map(|name| source.open(name, None))
        .collect::<Result<VecDeque<_>, _>>()?;
    let mut bytes = 0;
    while bytes < BYTES_MAX && !splits.is_empty() {
        retry(|| {
            let mut is_waiting = true;
            for _ in 0..splits.len() {
                let Some(mut split) = splits.pop_front_if(|_| bytes < BYTES_MAX) else {
                    break;
                };
                let mut result = ReadResult::default();
                let progress = split.read(ROWS_MAX, &mut result)?;
                is_waiting &= progress == Progress::Waiting && result.bytes == 0;
                bytes += result.bytes;
                consume(result);
                splits.extend((progress != Progress::End).then_some(split));
            }
            if is_waiting { Err(ConnectError::Busy) } else { Ok(()) }
        })?;
    }
    Ok(!splits.is_empty())
}

impl TrialRead {
    fn read(&mut self, spec: &SourceSpec) -> Result<(), ConnectError> {
        let is_partial = read(&spec.schema, &spec.options, |result| {
            result.batches.iter().for_each(|batch| self.observe(batch));
            for rejected in result.rejected {
                self.rejected.entry(rejected.reason).or_insert((0, rejected.place)).0 += 1;
            }
        })?;
        self.is_partial |= is_partial;
        Ok(())
    }

    fn observe(&mut self, batch: &RecordBatch) {
        let columns = batch.schema_ref().fields().iter().zip(batch.columns());
        for (field, column) in columns.filter(|(field, _)| timestamp::is_timestamp(field.data_type())) {
            let (latest, out_of_orderness) = self.times.entry(field.name().clone()).or_insert((i64::MIN, 0));
            for time in timestamp::event_times(column).iter().flatten() {
                *latest = time.max(*latest);
                *out_of_orderness = latest.saturating_sub(time).max(*out_of_orderness);
            }
        }
    }
}
