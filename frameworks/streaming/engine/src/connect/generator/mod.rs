//! The `generator` source, for tests and benchmarks. It is deterministic: the same options produce the same rows on
//! every worker.
//!
//! The content of row `n` depends only on `n`. The rows are divided among *splits*, partitions that workers generate in
//! parallel: split `s` of `S` has the rows `s`, `s + S`, `s + 2 S` and so on. The position that a snapshot stores for a
//! split is the number of rows that it has produced.

mod bids;
mod fields;
mod nexmark;
mod numbers;
mod rate_limit;

use std::sync::Arc;

use self::numbers::RowNumbers;
use self::rate_limit::{RateLimiter, Ticker};
use super::{
    ConnectError, Discovered, EndReason, OptionError, Options, Progress, ReadResult, Source, SourceContext,
    SourceFactory, Split,
};
use crate::batch::{SchemaRef, TIMESTAMP_MICROS, batch_with_rows};
use crate::options::table;
use crate::timestamp;

/// Generates the columns for a range of row numbers.
trait RowGenerator: std::fmt::Debug + Send + Sync {
    fn columns(&self, numbers: &RowNumbers) -> Vec<arrow_array::ArrayRef>;
}

#[derive(Debug)]
pub(super) struct Config {
    schema: SchemaRef,
    generator: Arc<dyn RowGenerator>,
    rows: u64,
    splits: u64,
    rate: Option<f64>,
}

impl Config {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Config, OptionError> {
        let rows = options.optional(table::generator::ROWS)?;
        let splits = options.value(table::generator::SPLITS)?;
        let rate = options.optional(table::generator::RATE)?;
        if rate.is_some_and(|rate: f64| !(rate > 0.0 && rate.is_finite())) {
            return Err(table::generator::RATE.invalid());
        }
        let generator: Arc<dyn RowGenerator> = match options.string(table::generator::KIND)?.as_str() {
            "bids" => Arc::new(bids::Bids::parse(schema, splits, options)?),
            "nexmark" => Arc::new(nexmark::Nexmark::parse(schema, options)?),
            kind => Arc::new(fields::Fields::parse(schema, kind, options)?),
        };
        Ok(Config {
            schema: schema.clone(),
            generator,
            rows: rows.unwrap_or(u64::MAX),
            splits,
            rate,
        })
    }
}

impl SourceFactory for Config {
    fn open(self: Box<Self>, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        Ok(Box::new(Generator {
            _ticker: self.rate.map(|_| Ticker::start(context.waker.clone())),
            config: *self,
        }))
    }
}

#[derive(Debug)]
struct Generator {
    config: Config,
    _ticker: Option<Ticker>,
}

impl Source for Generator {
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered {
            splits: (0..self.config.splits).map(|split| split.to_string()).collect(),
            complete: true,
        })
    }

    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let Config { rows, splits, rate, .. } = self.config;
        let number = split.parse().ok().filter(|number| *number < splits);
        let number = number.ok_or_else(|| ConnectError::permanent_msg(format!("generator has no split {split:?}")))?;
        let next = position.map_or(Ok(0), |position| position.try_into().map(u64::from_le_bytes));
        let message = "failed to restore a generator: its stored position is not 8 bytes long";
        let next = next.map_err(|error| ConnectError::permanent(message, error))?;
        Ok(Box::new(GeneratorSplit {
            schema: self.config.schema.clone(),
            generator: Arc::clone(&self.config.generator),
            number,
            splits,
            next,
            end: rows.saturating_sub(number).div_ceil(splits),
            is_unbounded: rows == u64::MAX,
            is_draining: false,
            rate_limiter: rate.map(|rate| RateLimiter::new(rate / splits as f64, next)),
        }))
    }
}

/// Generates the rows of one split.
#[derive(Debug)]
struct GeneratorSplit {
    schema: SchemaRef,
    generator: Arc<dyn RowGenerator>,
    number: u64,
    splits: u64,
    next: u64,
    end: u64,
    is_unbounded: bool,
    is_draining: bool,
    rate_limiter: Option<RateLimiter>,
}

impl Split for GeneratorSplit {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        if self.next >= self.end {
            return Ok(Progress::End);
        }
        let due = self.rate_limiter.as_ref().map_or(u64::MAX, RateLimiter::rows_due);
        let due = due.min(self.end);
        let count = due.saturating_sub(self.next).min(rows_max as u64);
        if count == 0 {
            return Ok(Progress::Waiting);
        }
        let numbers = RowNumbers::new(self.next, count as usize, self.number, self.splits);
        let mut columns = self.generator.columns(&numbers);
        for (column, field) in columns.iter_mut().zip(self.schema.fields()) {
            // Generators produce milliseconds.
            if *field.data_type() == TIMESTAMP_MICROS {
                *column = timestamp::convert(column, &TIMESTAMP_MICROS);
            }
        }
        let batch = batch_with_rows(&self.schema, columns, numbers.count)
            .map_err(|error| ConnectError::permanent("generated rows do not match the schema", error))?;
        result.bytes += batch.get_array_memory_size() as u64;
        result.batches.push(batch);
        self.next += count;
        Ok(if self.next < due {
            Progress::More
        } else if self.next < self.end {
            Progress::Waiting
        } else {
            Progress::End
        })
    }

    fn has_caught_up(&self) -> bool {
        self.is_unbounded
    }

    /// Ends after the rows that are due by the rate or, without a rate, at once.
    fn drain(&mut self) {
        self.is_draining = true;
        let due = self.rate_limiter.as_ref().map_or(self.next, RateLimiter::rows_due);
        self.end = self.end.min(due.max(self.next));
    }

    fn offset(&self) -> Option<u64> {
        Some(self.next)
    }

    fn end_reason(&self) -> EndReason {
        EndReason::drained_if(self.is_draining)
    }

    fn position(&self) -> Vec<u8> {
        self.next.to_le_bytes().to_vec()
    }
}

#[cfg(test)]
mod tests;
