//! The generator kind `bids`, for benchmarks: synthetic auction bids with uniformly distributed auction ids, at 100
//! rows per millisecond of event time.
//!
//! For row number `n`, let `h = splitmix64(n)`. Then `auction = h mod keys` (`keys` is an option), `bidder = (h >> 20)
//! & 0xffff`, and `price = 1 + ((h >> 40) & 0xfffff)`. Row `i` of a split (one of the generator's parallel partitions)
//! has `ts = i * splits / 100` milliseconds. The column `emitted` holds the time at which the row was generated.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, TimestampMillisecondArray};
use proffer_units::random::splitmix;

use super::RowGenerator;
use super::numbers::{Modulus, RowNumbers};
use crate::batch::{DataType, EVENT_TIME, SchemaRef, TIMESTAMP_MICROS};
use crate::connect::{OptionError, Options};
use crate::options::table;

#[derive(Debug, Clone, Copy)]
enum Column {
    Auction,
    Bidder,
    Price,
    Time,
    Emitted,
}

#[derive(Debug)]
pub(super) struct Bids {
    columns: Vec<Column>,
    keys: Modulus,
    splits: u64,
}

impl Bids {
    pub(super) fn parse(schema: &SchemaRef, splits: u64, options: &mut Options) -> Result<Bids, OptionError> {
        let keys = options.value(table::generator::KEYS)?;
        let columns = schema
            .fields()
            .iter()
            .map(|field| column(field.name(), field.data_type()));
        Ok(Bids {
            columns: columns.collect::<Result<_, _>>()?,
            keys: Modulus::new(keys),
            splits,
        })
    }

    fn column(&self, column: Column, numbers: &RowNumbers, hashes: &[u64]) -> ArrayRef {
        match column {
            Column::Auction => integers(hashes, |hash| self.keys.remainder(hash)),
            Column::Bidder => integers(hashes, |hash| (hash >> 20) & 0xffff),
            Column::Price => integers(hashes, |hash| 1 + ((hash >> 40) & 0xf_ffff)),
            Column::Time => {
                let times = (numbers.index..).take(numbers.count);
                let times = times.map(|index| (index.wrapping_mul(self.splits) / 100) as i64);
                Arc::new(TimestampMillisecondArray::from_iter_values(times))
            }
            Column::Emitted => numbers.emitted(),
        }
    }
}

impl RowGenerator for Bids {
    fn columns(&self, numbers: &RowNumbers) -> Vec<ArrayRef> {
        let hashes: Vec<u64> = numbers.all().map(splitmix).collect();
        let column = |column: &Column| self.column(*column, numbers, &hashes);
        self.columns.iter().map(column).collect()
    }
}

fn column(name: &str, data_type: &DataType) -> Result<Column, OptionError> {
    let (column, expected) = match name {
        "auction" => (Column::Auction, DataType::Int64),
        "bidder" => (Column::Bidder, DataType::Int64),
        "price" => (Column::Price, DataType::Int64),
        "emitted" => (Column::Emitted, DataType::Int64),
        "ts" => (Column::Time, EVENT_TIME),
        _ => {
            let expected =
                "one of the columns of kind bids: auction, bidder, price, emitted (BIGINT) or ts (TIMESTAMP)";
            return Err(OptionError::new(name, expected));
        }
    };
    match *data_type == expected || (expected == EVENT_TIME && *data_type == TIMESTAMP_MICROS) {
        true => Ok(column),
        false => Err(OptionError::new(name, format!("the type {expected}, for kind bids"))),
    }
}

fn integers(hashes: &[u64], value_of: impl Fn(u64) -> u64) -> ArrayRef {
    let values: Vec<i64> = hashes.iter().map(|hash| value_of(*hash) as i64).collect();
    Arc::new(Int64Array::from(values))
}
