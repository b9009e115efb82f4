//! The choice of a model's output, and its conversion to a column.

use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array, Int64Array, ListArray, StringArray};
use arrow_buffer::OffsetBuffer;
use ort::value::{DynValue, Outlet, TensorElementType, ValueType};

use super::declaration::Declaration;
use crate::batch::{DataType, type_name};
use crate::expr::FunctionError;

/// The output that PREDICT returns.
pub(super) struct Output {
    pub(super) name: String,
    returns: DataType,
    class_index: Option<usize>,
}

impl Output {
    /// Selects the named output, or else the only one that has the declared type.
    pub(super) fn new(outlets: &[Outlet], declaration: &Declaration) -> Result<Output, String> {
        let is_named = |outlet: &&Outlet| declaration.output.as_ref().is_none_or(|name| name == outlet.name());
        let fits = |outlet: &&Outlet| converts(outlet.dtype(), &declaration.returns);
        let candidates: Vec<&Outlet> = outlets.iter().filter(is_named).filter(fits).collect();
        let [outlet] = candidates[..] else {
            let describe = |outlet: &Outlet| format!("`{}` {}", outlet.name(), outlet.dtype());
            let outputs: Vec<String> = outlets.iter().map(describe).collect();
            return Err(format!(
                "RETURNS {} and the option `output` must select exactly one of the model's outputs: {}",
                type_name(&declaration.returns),
                outputs.join(", ")
            ));
        };
        let output = Output {
            name: outlet.name().to_owned(),
            returns: declaration.returns.clone(),
            class_index: declaration.class_index,
        };
        if let Some(&[_, width @ 1..=i64::MAX]) = outlet.dtype().tensor_shape().map(|shape| &shape[..]) {
            output.check_width(width as usize)?;
        }
        Ok(output)
    }

    /// Checks the number of values that the model returns for each row.
    fn check_width(&self, width: usize) -> Result<(), String> {
        match self.class_index {
            Some(index) if index >= width => Err(format!(
                "the model's output `{}` has {width} values for each row, so class_index must be less than {width}",
                self.name
            )),
            None if width != 1 && !self.returns.is_nested() => Err(format!(
                "the model's output `{}` has {width} values for each row; select one with the option `class_index`, or \
                 declare RETURNS ARRAY<DOUBLE>",
                self.name
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn column(&self, value: &DynValue, rows: usize) -> Result<ArrayRef, FunctionError> {
        Ok(match &self.returns {
            DataType::Int64 => Arc::new(Int64Array::from(integers(value)?)),
            DataType::Utf8 => Arc::new(StringArray::from(value.try_extract_strings()?.1)),
            returns => {
                let (found_rows, values) = doubles(value)?;
                if found_rows != rows {
                    return Err(format!(
                        "the model's output `{}` has {found_rows} rows; expected {rows}, one per input row",
                        self.name
                    )
                    .into());
                }
                let width = values.len() / rows;
                self.check_width(width)?;
                if let DataType::List(item) = returns {
                    let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(width, rows));
                    let values = Arc::new(Float64Array::from(values));
                    return Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, values, None)?));
                }
                let selected = values.into_iter().skip(self.class_index.unwrap_or(0)).step_by(width);
                Arc::new(Float64Array::from_iter_values(selected))
            }
        })
    }
}

/// Returns true if an output converts to a SQL type.
fn converts(output: &ValueType, to: &DataType) -> bool {
    match output.tensor_type() {
        Some(TensorElementType::Float32 | TensorElementType::Float64) => {
            matches!(to, DataType::Float64 | DataType::List(_))
        }
        Some(TensorElementType::Int32 | TensorElementType::Int64) => *to == DataType::Int64,
        Some(TensorElementType::String) => *to == DataType::Utf8,
        _ => false,
    }
}

fn integers(value: &DynValue) -> ort::Result<Vec<i64>> {
    Ok(match value.dtype().tensor_type() {
        Some(TensorElementType::Int32) => widened(value.try_extract_tensor::<i32>()?.1),
        _ => value.try_extract_tensor::<i64>()?.1.to_vec(),
    })
}

/// Returns the number of rows, and their values in row-major order.
fn doubles(value: &DynValue) -> ort::Result<(usize, Vec<f64>)> {
    let values = match value.dtype().tensor_type() {
        Some(TensorElementType::Float32) => widened(value.try_extract_tensor::<f32>()?.1),
        _ => value.try_extract_tensor::<f64>()?.1.to_vec(),
    };
    Ok((value.shape().first().map_or(1, |rows| *rows as usize), values))
}

fn widened<Narrow: Copy, Wide: From<Narrow>>(values: &[Narrow]) -> Vec<Wide> {
    values.iter().map(|value| Wide::from(*value)).collect()
}
