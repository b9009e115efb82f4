//! Compatibility tests for the recorded state of the accumulators that planner version 2 added.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, Int64Array, StructArray, TimestampMillisecondArray};

use super::accumulator::{self, AccumulatorInput};
use super::retract;
use crate::batch::DataType;
use crate::plan::{Aggregate, Function, Statistic};
use crate::state::codec::Reader;

#[test]
fn state_that_was_recorded_is_read() {
    let values: ArrayRef = Arc::new(Int64Array::from(vec![4, 1, 1, 6]));
    let times: ArrayRef = Arc::new(TimestampMillisecondArray::from(vec![40, 10, 20, 30]));
    let timed = StructArray::try_from(vec![("time", times), ("value", Arc::clone(&values))]);
    let timed: ArrayRef = Arc::new(timed.unwrap());
    // Each case has the function, the DISTINCT and retraction flags, and the result.
    let cases = [
        (Function::Statistic(Statistic::Mean), false, false, 3.0),
        (Function::Statistic(Statistic::VarianceSample), false, true, 6.0),
        (Function::Sum, true, false, 11.0),
        (Function::Percentile(0.5), false, false, 2.5),
        (Function::NthValue(2), false, false, 1.0),
        (Function::LastByTime, false, false, 4.0),
        (Function::LastByTime, false, true, 4.0),
    ];
    let accumulators = cases.map(|(function, distinct, retracts, _)| {
        let argument = if function == Function::LastByTime {
            &timed
        } else {
            &values
        };
        let aggregate = Aggregate {
            function,
            argument: Some(0),
            distinct,
            filter: None,
            data_type: DataType::Int64,
        };
        let new = if retracts { retract::new } else { accumulator::new };
        let mut accumulator = new(&aggregate, Some(argument.data_type()));
        accumulator.resize(2);
        accumulator.update(&[0; 4], &AccumulatorInput::unfiltered(Some(argument)));
        accumulator
    });
    let path = PathBuf::from(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/state/accumulators-1"
    ));
    if std::env::var_os("RECORD_STATE").is_some() && !path.exists() {
        let mut bytes = Vec::new();
        accumulators
            .iter()
            .for_each(|accumulator| accumulator.serialize(0, &mut bytes));
        fs::write(&path, serde_json::to_string(&bytes).unwrap()).unwrap();
    }
    let bytes: Vec<u8> = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    let mut reader = Reader(&bytes);
    for (mut accumulator, (function, .., expected)) in accumulators.into_iter().zip(cases) {
        accumulator.deserialize(1, &mut reader).unwrap();
        let result = arrow_cast::cast(&accumulator.finish(&[1]), &DataType::Float64).unwrap();
        assert_eq!(result.as_primitive::<Float64Type>().value(0), expected, "{function:?}");
    }
    assert!(reader.is_empty());
}
