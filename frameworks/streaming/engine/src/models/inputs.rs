//! The conversion of feature columns to the input tensors of an ONNX model. An `Outlet` describes one input of the
//! model.

use std::fmt::Debug;
use std::ops::Range;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int32Type, Int64Type};
use arrow_array::{ArrayRef, ArrowPrimitiveType};
use arrow_cast::cast;
use ort::session::SessionInputValue;
use ort::value::{Outlet, PrimitiveTensorElementType, Tensor, TensorElementType, ValueType};

use crate::batch::{DataType, Field, type_name};
use crate::expr::FunctionError;

/// The input tensors of a model, in the model's order. If there is only one, it takes all features. Otherwise each
/// input takes the feature with the same name.
pub(super) struct Inputs(Vec<Input>);

struct Input {
    element: TensorElementType,
    features: Range<usize>,
    /// True for the shape `[rows]`, false for `[rows, features]`.
    is_vector: bool,
}

impl Inputs {
    pub(super) fn new(outlets: &[Outlet], features: &[Field]) -> Result<Inputs, String> {
        if let [outlet] = outlets {
            return Ok(Inputs(vec![Input::new(outlet, features, 0..features.len())?]));
        }
        let unmatched = || {
            let names: Vec<&str> = outlets.iter().map(Outlet::name).collect();
            format!(
                "declare one feature for each of its inputs, by name: {}",
                names.join(", ")
            )
        };
        if outlets.len() != features.len() {
            return Err(unmatched());
        }
        let input = |outlet: &Outlet| {
            let index = features.iter().position(|feature| feature.name() == outlet.name());
            let index = index.ok_or_else(unmatched)?;
            Input::new(outlet, features, index..index + 1)
        };
        outlets.iter().map(input).collect::<Result<_, _>>().map(Inputs)
    }

    pub(super) fn tensors(
        &self,
        features: &[ArrayRef],
        rows: usize,
    ) -> Result<Vec<SessionInputValue<'static>>, FunctionError> {
        let tensor = |input: &Input| input.tensor(&features[input.features.clone()], rows);
        self.0.iter().map(tensor).collect()
    }
}

impl Input {
    fn new(outlet: &Outlet, features: &[Field], range: Range<usize>) -> Result<Input, String> {
        let input = format!("the model's input `{}` is {}", outlet.name(), outlet.dtype());
        let ValueType::Tensor { ty, shape, .. } = outlet.dtype() else {
            return Err(format!(
                "{input}, which is not supported; export the model with tensors as inputs"
            ));
        };
        let width = match shape[..] {
            [-1] => 1,
            [-1, width] => width,
            _ => {
                return Err(format!(
                    "{input}, which is not supported; export the model with the shape [None, features]"
                ));
            }
        };
        if usize::try_from(width).is_ok_and(|width| width != range.len()) {
            return Err(format!("{input} and takes {width} features, not {}", range.len()));
        }
        if let Some(feature) = features[range.clone()]
            .iter()
            .find(|feature| !accepts(*ty, feature.data_type()))
        {
            let (name, found) = (feature.name(), type_name(feature.data_type()));
            return Err(format!("{input} and cannot take the {found} feature `{name}`"));
        }
        Ok(Input {
            element: *ty,
            features: range,
            is_vector: shape.len() == 1,
        })
    }

    fn tensor(&self, columns: &[ArrayRef], rows: usize) -> Result<SessionInputValue<'static>, FunctionError> {
        let shape = match self.is_vector {
            true => vec![rows],
            false => vec![rows, columns.len()],
        };
        match self.element {
            TensorElementType::Float32 => numbers::<Float32Type>(columns, shape),
            TensorElementType::Float64 => numbers::<Float64Type>(columns, shape),
            TensorElementType::Int32 => numbers::<Int32Type>(columns, shape),
            TensorElementType::Int64 => numbers::<Int64Type>(columns, shape),
            TensorElementType::Bool => {
                let row = |row| columns.iter().map(move |column| column.as_boolean().value(row));
                let values: Vec<bool> = (0..rows).flat_map(row).collect();
                Ok(Tensor::from_array((shape, values))?.into())
            }
            _ => {
                let row = |row| columns.iter().map(move |column| column.as_string::<i32>().value(row));
                let values: Vec<String> = (0..rows).flat_map(row).map(without_nul).collect();
                Ok(Tensor::from_string_array((shape, &values[..]))?.into())
            }
        }
    }
}

/// ONNX Runtime takes C strings. A NUL becomes the replacement character, so that such a row cannot fail the job.
fn without_nul(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// Returns true if every value of a feature converts to the element type of a tensor.
fn accepts(element: TensorElementType, feature: &DataType) -> bool {
    match element {
        TensorElementType::Float32 | TensorElementType::Float64 => *feature != DataType::Utf8,
        TensorElementType::Int64 => matches!(feature, DataType::Int64 | DataType::Int32 | DataType::Boolean),
        TensorElementType::Int32 => matches!(feature, DataType::Int32 | DataType::Boolean),
        TensorElementType::Bool => *feature == DataType::Boolean,
        TensorElementType::String => *feature == DataType::Utf8,
        _ => false,
    }
}

/// Builds a row-major tensor from columns.
fn numbers<T>(columns: &[ArrayRef], shape: Vec<usize>) -> Result<SessionInputValue<'static>, FunctionError>
where
    T: ArrowPrimitiveType,
    T::Native: PrimitiveTensorElementType + Debug,
{
    let mut values = vec![T::Native::default(); shape[0] * columns.len()];
    for (index, column) in columns.iter().enumerate() {
        let column = cast(column, &T::DATA_TYPE)?;
        for (row, value) in values
            .chunks_exact_mut(columns.len())
            .zip(column.as_primitive::<T>().values())
        {
            row[index] = *value;
        }
    }
    Ok(Tensor::from_array((shape, values))?.into())
}
