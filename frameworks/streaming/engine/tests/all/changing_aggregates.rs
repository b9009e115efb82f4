//! Aggregates over a changelog: a result depends only on the remaining rows, and a delta snapshot only on the changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{
    ArrayRef, Decimal128Array, Float64Array, Int8Array, Int64Array, RecordBatch, StructArray, TimestampMillisecondArray,
};
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use proffer_stream_engine::batch::{DataType, Field, Schema, SchemaRef};
use proffer_stream_engine::changes::{self, DELETE, INSERT};
use proffer_stream_engine::key::{KEY_GROUPS, mix};
use proffer_stream_engine::operators::aggregate::updating::UpdatingAggregate;
use proffer_stream_engine::operators::{Operator, Output};
use proffer_stream_engine::plan::{Aggregate, Function, Order, Statistic};
use proffer_stream_engine::state::{Part, Writer};

/// A row. `number` determines its integer and its DECIMAL.
#[derive(Debug, Clone, Copy)]
struct Row {
    key: i64,
    double: f64,
    number: i64,
}

const DOUBLE: usize = 1;
const INTEGER: usize = 2;
const DECIMAL: usize = 3;
/// ROW(time, double)
const TIMED: usize = 4;
const WIDE: DataType = DataType::Decimal128(38, 2);

fn batch(rows: &[(Row, i8)], is_changelog: bool) -> RecordBatch {
    let numbers = || rows.iter().map(|(row, _)| row.number);
    let doubles: ArrayRef = Arc::new(Float64Array::from_iter_values(rows.iter().map(|(row, _)| row.double)));
    let times: ArrayRef = Arc::new(TimestampMillisecondArray::from_iter_values(numbers()));
    let decimal = |number: i64| {
        i128::from(number)
            * if number.unsigned_abs() > 1 << 60 {
                10_i128.pow(19)
            } else {
                1
            }
    };
    let timed = StructArray::try_from(vec![("time", times), ("value", Arc::clone(&doubles))]).unwrap();
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|(row, _)| row.key))),
        doubles,
        Arc::new(Int64Array::from_iter_values(numbers())),
        Arc::new(Decimal128Array::from_iter_values(numbers().map(decimal)).with_data_type(WIDE)),
        Arc::new(timed),
    ];
    let mut schema = schema(columns.iter().map(|column| column.data_type().clone()));
    if is_changelog {
        schema = changes::with(&schema);
        columns.push(Arc::new(Int8Array::from_iter_values(rows.iter().map(|row| row.1))));
    }
    RecordBatch::try_new(schema, columns).unwrap()
}

fn schema(types: impl Iterator<Item = DataType>) -> SchemaRef {
    let field = |(index, data_type)| Field::new(format!("c{index}"), data_type, true);
    Arc::new(Schema::new(types.enumerate().map(field).collect::<Vec<_>>()))
}

fn aggregate(function: Function, column: usize, distinct: bool) -> Aggregate {
    let data_type = match function {
        Function::Count => DataType::Int64,
        Function::Sum | Function::Min | Function::Max | Function::AnyValue => {
            batch(&[], false).column(column).data_type().clone()
        }
        Function::Collect(_) => DataType::new_list(DataType::Float64, true),
        _ => DataType::Float64,
    };
    Aggregate {
        function,
        argument: Some(column),
        distinct,
        filter: None,
        data_type,
    }
}

/// Every function that accepts retractions, with every kind of argument.
fn all_aggregates() -> Vec<Aggregate> {
    use Statistic::{Mean, StddevPopulation, StddevSample, VariancePopulation, VarianceSample};
    let mut all = Vec::new();
    for column in [DOUBLE, INTEGER, DECIMAL] {
        let spreads = [VarianceSample, VariancePopulation, StddevSample, StddevPopulation];
        let spreads = spreads
            .into_iter()
            .filter(|_| column != DECIMAL)
            .map(Function::Statistic);
        for function in spreads.chain([Function::Count, Function::Sum, Function::Statistic(Mean)]) {
            all.extend([false, true].map(|distinct| aggregate(function, column, distinct)));
        }
        let others = [
            Function::Min,
            Function::Max,
            Function::AnyValue,
            Function::Percentile(0.3),
        ];
        all.extend(others.map(|function| aggregate(function, column, false)));
    }
    let in_doubles = [
        Function::Avg,
        Function::StddevSample,
        Function::StddevPopulation,
        Function::ApproximatePercentile(0.7),
    ];
    for function in in_doubles {
        all.extend([DOUBLE, INTEGER].map(|column| aggregate(function, column, false)));
    }
    let of_rows = [
        Function::Min,
        Function::Max,
        Function::FirstByTime,
        Function::LastByTime,
        COLLECT,
    ];
    all.extend(of_rows.map(|function| aggregate(function, TIMED, false)));
    all
}

const COLLECT: Function = Function::Collect(Order {
    columns: 1,
    descending: 0,
});

/// An operator with its snapshot and its materialized output.
struct Job {
    aggregates: Vec<Aggregate>,
    is_changelog: bool,
    operator: UpdatingAggregate,
    parts: Vec<Vec<u8>>,
    /// The results of each key.
    results: BTreeMap<String, Vec<String>>,
}

impl Job {
    fn new(aggregates: &[Aggregate], is_changelog: bool) -> Job {
        let types = aggregates.iter().map(|aggregate| aggregate.data_type.clone());
        let output = changes::with(&schema([DataType::Int64].into_iter().chain(types)));
        let input = batch(&[], is_changelog).schema();
        Job {
            aggregates: aggregates.to_vec(),
            is_changelog,
            operator: UpdatingAggregate::new(&input, output, &[0], aggregates, false, None),
            parts: Vec::new(),
            results: BTreeMap::new(),
        }
    }

    /// Runs one epoch, and returns the size of its snapshot. Each retraction must equal the row that was emitted last.
    fn epoch(&mut self, rows: &[(Row, i8)]) -> usize {
        let mut output = Output::default();
        self.operator
            .batch(0, batch(rows, self.is_changelog), &mut output)
            .unwrap();
        self.operator.end_epoch(&mut output).unwrap();
        for (_, batch) in output.drain() {
            let (batch, operations) = changes::split(batch);
            let options = FormatOptions::default().with_null("NULL");
            for (row, operation) in operations.unwrap().values().iter().enumerate() {
                let text = |column| {
                    ArrayFormatter::try_new(batch.column(column), &options)
                        .unwrap()
                        .value(row)
                        .to_string()
                };
                let (key, values) = (text(0), (1..batch.num_columns()).map(text).collect());
                match *operation {
                    INSERT => assert_eq!(self.results.insert(key, values), None),
                    _ => assert_eq!(self.results.remove(&key), Some(values)),
                }
            }
        }
        let mut writer = Writer::new(self.parts.is_empty(), 1, 0..KEY_GROUPS);
        self.operator.snapshot(&mut writer).unwrap();
        self.parts.push(writer.finish().0);
        self.parts.last().unwrap().len()
    }

    fn restart(&mut self) {
        self.operator = Job::new(&self.aggregates, self.is_changelog).operator;
        for (index, bytes) in std::mem::take(&mut self.parts).iter().enumerate() {
            let part = Part::read(index == 0, bytes, &(0..KEY_GROUPS)).unwrap();
            self.operator.restore(&part).unwrap();
        }
    }

    fn result(&self, key: i64) -> String {
        self.results[&key.to_string()].join(" ")
    }
}

fn changes_of(key: i64, doubles: &[f64], operation: i8) -> Vec<(Row, i8)> {
    let change = |&double: &f64| (Row { key, double, number: 0 }, operation);
    doubles.iter().map(change).collect()
}

const EXTREME_DOUBLES: [f64; 12] = [
    f64::NAN,
    f64::INFINITY,
    f64::NEG_INFINITY,
    f64::MAX,
    1.7e308,
    -1.7e308,
    5e-324,
    1e-200,
    -0.0,
    4_294_967_295.0,
    1e20,
    -1e155,
];

#[test]
#[ignore = "run by .ci/run engine"]
fn results_depend_only_on_the_remaining_rows() {
    let aggregates = all_aggregates();
    for seed in 0..12_u64 {
        let mut state = seed;
        let mut roll = |sides: usize| {
            state = mix(state.wrapping_add(0x9e37_79b9_7f4a_7c15));
            (state % sides as u64) as usize
        };
        let (mut job, mut remaining) = (Job::new(&aggregates, true), Vec::<Row>::new());
        let is_extreme = |row: &Row| row.number.unsigned_abs() > 1 << 60;
        for epoch in 0..12_i64 {
            let mut rows = Vec::new();
            for index in 0..if epoch == 0 { 50 } else { roll(12) as i64 } {
                let (double, number) = match roll(4) {
                    0 => (EXTREME_DOUBLES[roll(12)], [i64::MAX, i64::MAX - 1, i64::MIN][roll(3)]),
                    _ => (roll(400) as f64 / 10.0 - 5.0, epoch * 100 + index),
                };
                let row = Row {
                    key: roll(5).saturating_sub(2) as i64,
                    double,
                    number,
                };
                remaining.push(row);
                rows.push((row, INSERT));
            }
            // Retractions are in any order with the insertions. The last epoch retracts all outliers.
            for row in std::mem::take(&mut remaining) {
                match roll(10) == 0 || (epoch == 11 && is_extreme(&row)) {
                    true => rows.insert(roll(rows.len() + 1), (row, DELETE)),
                    false => remaining.push(row),
                }
            }
            job.epoch(&rows);
            if roll(4) == 0 {
                job.restart();
            }
            let inserted: Vec<(Row, i8)> = remaining.iter().map(|row| (*row, INSERT)).collect();
            let mut fresh = Job::new(&aggregates, true);
            fresh.epoch(&inserted);
            assert_eq!(job.results, fresh.results, "seed {seed}, epoch {epoch}");
        }
        // The accumulators for append-only input are an independent implementation, which rounds each step.
        let mut reference = Job::new(&aggregates, false);
        reference.epoch(&Vec::from_iter(remaining.iter().map(|row| (*row, INSERT))));
        assert!(job.results.keys().eq(reference.results.keys()));
        for (found, expected) in job.results.values().zip(reference.results.values()) {
            for ((found, expected), aggregate) in found.iter().zip(expected).zip(&aggregates) {
                let is_close =
                    matches!((found.parse::<f64>(), expected.parse::<f64>()), (Ok(x), Ok(y)) if (x - y).abs() < 1e-8);
                let is_right = found == expected || is_close || aggregate.function == Function::AnyValue;
                assert!(is_right, "seed {seed}: {found}, not {expected}, for {aggregate:?}");
            }
        }
    }
}

fn sum_mean_deviation_max() -> [Aggregate; 4] {
    let [mean, deviation] = [Statistic::Mean, Statistic::StddevSample].map(Function::Statistic);
    [Function::Sum, mean, deviation, Function::Max].map(|function| aggregate(function, DOUBLE, false))
}

#[test]
fn sums_of_doubles_are_rounded_once() {
    let tie = 2_f64.powi(53);
    for (doubles, expected) in [
        (&[1e300, 1.0, -1e300][..], "1.0 0.3333333333333333 "),
        (&[1.7e308, 1.7e308], "inf 1.7e308 0.0 "),
        (&[5e-324, 5e-324], "1e-323 5e-324 0.0 "),
        (&[tie, 1.0], "9007199254740992.0 "),
        (&[tie, 1.0, 1e-300], "9007199254740994.0 "),
        (&[tie, 3.0, -1e-300], "9007199254740994.0 "),
        (
            &[1e15 + 1.0, 1e15 + 2.0, 1e15 + 3.0],
            "3000000000000006.0 1000000000000002.0 1.0 ",
        ),
        (&[f64::INFINITY, 1.0], "inf inf NaN "),
    ] {
        let mut job = Job::new(&sum_mean_deviation_max(), true);
        job.epoch(&changes_of(1, doubles, INSERT));
        assert!(job.result(1).starts_with(expected), "{doubles:?}: {}", job.result(1));
    }
}

#[test]
fn a_decimal_sum_beyond_128_bits_is_null_until_it_fits_again() {
    let row = Row {
        key: 1,
        double: 0.0,
        number: i64::MAX,
    };
    let mut job = Job::new(&[aggregate(Function::Sum, DECIMAL, false)], true);
    job.epoch(&[(row, INSERT); 4]);
    assert_eq!(job.result(1), "NULL");
    job.restart();
    job.epoch(&[(row, DELETE); 3]);
    assert_eq!(job.result(1), "922337203685477580700000000000000000.00");
}

/// Restores a fixture, whose job had emitted `results` for the keys from 1.
fn restored(name: &str, results: &[&str]) -> Job {
    let text = std::fs::read_to_string(format!("{}/tests/fixtures/state/{name}", env!("CARGO_MANIFEST_DIR")));
    let parts: Vec<(bool, serde_json::Value, Vec<u8>)> = serde_json::from_str(&text.unwrap()).unwrap();
    let mut job = Job::new(&sum_mean_deviation_max(), true);
    job.parts = parts.into_iter().map(|(.., bytes)| bytes).collect();
    job.restart();
    for (key, values) in (1..).zip(results) {
        job.results
            .insert(format!("{key}"), values.split(' ').map(str::to_owned).collect());
    }
    job
}

#[test]
fn rounded_sums_of_a_released_snapshot_continue_exactly() {
    // Key 1 has 1000000.1, 1000000.2 and 1000000.7. Key 2 has 1.7e308 twice, which overflowed.
    let emitted = [
        "3000001.0 1000000.3333333334 0.3214550253957057 1000000.7",
        "NaN NaN 0.0 1.7e308",
    ];
    let mut job = restored("group-doubles-1", &emitted);
    // Groups that have not changed are written again, and still retract what they had emitted.
    job.epoch(&[]);
    job.restart();
    job.epoch(&changes_of(1, &[1e300], INSERT));
    job.epoch(&changes_of(1, &[1e300, 1_000_000.7], DELETE));
    let results: Vec<f64> = job.results["1"].iter().map(|value| value.parse().unwrap()).collect();
    assert_eq!(results[0], 1_000_000.1 + 1_000_000.2);
    assert!((results[2] - 0.005_f64.sqrt()).abs() < 1e-8, "{results:?}");
    job.epoch(&changes_of(2, &[1.7e308], DELETE));
    assert_eq!(job.result(2), "NaN NaN NULL 1.7e308");
    job.restart();
    job.epoch(&[changes_of(2, &[1.7e308], DELETE), changes_of(2, &[1.0, 3.0], INSERT)].concat());
    assert_eq!(job.result(2), "4.0 2.0 1.4142135623730951 3.0");
}

#[test]
fn recorded_exact_sums_and_deltas_are_read() {
    let mut job = Job::new(&sum_mean_deviation_max(), true);
    let doubles: Vec<f64> = (1..=17).map(f64::from).chain([1e300]).collect();
    job.epoch(&changes_of(1, &doubles, INSERT));
    job.epoch(&changes_of(1, &[1e300], DELETE));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/state/group-doubles-2");
    if std::env::var_os("RECORD_STATE").is_some() && !std::path::Path::new(path).exists() {
        let parts = [(true, None::<()>, &job.parts[0]), (false, None, &job.parts[1])];
        std::fs::write(path, serde_json::to_string(&parts).unwrap()).unwrap();
    }
    let mut job = restored("group-doubles-2", &[&job.result(1)]);
    job.epoch(&changes_of(1, &doubles[3..17], DELETE));
    assert_eq!(job.result(1), "6.0 2.0 1.0 3.0");
}

#[test]
fn a_delta_has_only_the_changed_values_of_a_large_group() {
    let row = |number: i64| Row {
        key: 1,
        double: number as f64,
        number,
    };
    let collections = [
        aggregate(Function::Min, INTEGER, false),
        aggregate(Function::Max, TIMED, false),
        aggregate(Function::Count, INTEGER, true),
        aggregate(Function::Count, DECIMAL, true),
        aggregate(Function::Sum, DOUBLE, true),
        aggregate(Function::Percentile(0.5), DOUBLE, false),
        aggregate(Function::LastByTime, TIMED, false),
        aggregate(COLLECT, TIMED, false),
    ];
    for is_changelog in [true, false] {
        let mut job = Job::new(&collections, is_changelog);
        let mut remaining: Vec<(Row, i8)> = (0..500).map(|number| (row(number), INSERT)).collect();
        assert!(job.epoch(&remaining) > 20_000);
        for number in 500..505 {
            let mut rows = vec![(row(number), INSERT)];
            remaining.push(rows[0]);
            if is_changelog {
                rows.push((remaining.remove(0).0, DELETE));
            }
            let bytes = job.epoch(&rows);
            assert!(bytes < 700, "{bytes} bytes");
        }
        job.restart();
        remaining.push((row(-1), INSERT));
        job.epoch(&[(row(-1), INSERT)]);
        let mut fresh = Job::new(&collections, is_changelog);
        fresh.epoch(&remaining);
        assert_eq!(job.results, fresh.results);
    }
}
