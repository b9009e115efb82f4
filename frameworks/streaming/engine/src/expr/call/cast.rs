//! Type checking of CAST.

use arrow_cast::can_cast_types;

use super::{CallError, bytes};
use crate::batch::{DataType, EVENT_TIME, TIME};
use crate::expr::Expr;
use crate::expr::function::Function;
use crate::expr::types::{is_integer, is_number};
use crate::expr::value::{INTERVAL, Value, type_name};

impl Expr {
    /// Casts to another type. A value that cannot be converted becomes NULL.
    ///
    /// # Errors
    /// There is no cast between the two types.
    pub fn cast(self, data_type: &DataType) -> Result<Expr, CallError> {
        bytes::check_cast(&self, data_type)?;
        let from = &self.data_type;
        let text = |one: &DataType| *one == DataType::Utf8;
        let time = |one: &DataType| *one == EVENT_TIME;
        let day = |one: &DataType| *one == DataType::Date32;
        let alike = matches!(
            (from, data_type),
            (DataType::List(_), DataType::List(_)) | (DataType::Struct(_), DataType::Struct(_))
        );
        let possible = from == data_type
            || (time(from) && (day(data_type) || *data_type == TIME))
            || (day(from) && time(data_type))
            || (alike && can_cast_types(from, data_type))
            || *from == DataType::Null
            || (text(from) && *data_type != INTERVAL)
            || (text(data_type) && *from != INTERVAL)
            || (is_number(from) && is_number(data_type))
            || (is_integer(from) && (time(data_type) || *data_type == DataType::Boolean))
            || ((time(from) || *from == DataType::Boolean) && is_integer(data_type));
        if possible {
            return Ok(self.cast_to(data_type));
        }
        let message = format!("cannot cast {} to {}", type_name(from), type_name(data_type));
        Err(CallError::at(0, message))
    }

    pub(crate) fn cast_to(self, data_type: &DataType) -> Expr {
        if self.data_type == *data_type {
            return self;
        }
        if self.as_literal() == Some(&Value::Null) {
            return Expr::null(data_type.clone());
        }
        let wider = matches!(
            (&self.data_type, data_type),
            (DataType::Int32, DataType::Int64 | DataType::Float64) | (DataType::Int64, DataType::Float64)
        );
        let nullable = self.nullable || !wider;
        Expr::typed(Function::Cast, vec![self], data_type.clone(), nullable)
    }
}
