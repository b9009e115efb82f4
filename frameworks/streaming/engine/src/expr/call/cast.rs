//! Type checking of CAST.

use arrow_cast::can_cast_types;

use super::{CallError, bytes};
use crate::batch::{DataType, TIME, TIMESTAMP_MICROS};
use crate::expr::function::Function;
use crate::expr::types::{is_integer, is_number};
use crate::expr::value::{INTERVAL, Value, type_name};
use crate::expr::{Expr, compat};
use crate::timestamp::is_timestamp;

impl Expr {
    /// Casts to another type. A value that cannot be converted becomes NULL.
    ///
    /// # Errors
    /// There is no cast between the two types.
    pub fn cast(self, data_type: &DataType) -> Result<Expr, CallError> {
        bytes::check_cast(&self, data_type)?;
        let from = &self.data_type;
        let is_text = |ty: &DataType| *ty == DataType::Utf8;
        let is_date = |ty: &DataType| *ty == DataType::Date32;
        let same_nesting = matches!(
            (from, data_type),
            (DataType::List(_), DataType::List(_)) | (DataType::Struct(_), DataType::Struct(_))
        );
        let is_allowed = from == data_type
            || (is_timestamp(from) && (is_timestamp(data_type) || is_date(data_type) || *data_type == TIME))
            || (is_date(from) && is_timestamp(data_type))
            || (same_nesting && can_cast_types(from, data_type))
            || *from == DataType::Null
            || (is_text(from) && *data_type != INTERVAL)
            || (is_text(data_type) && *from != INTERVAL)
            || (is_number(from) && is_number(data_type))
            || (is_integer(from) && (is_timestamp(data_type) || *data_type == DataType::Boolean))
            || ((is_timestamp(from) || *from == DataType::Boolean) && is_integer(data_type));
        if is_allowed {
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
        let is_from_digits = matches!(
            (&self.data_type, data_type),
            (DataType::Float64, DataType::Decimal128(..))
        );
        if is_from_digits && compat::DECIMAL_ROUNDING.applies() {
            return crate::expr::Numeric::Cast.apply(vec![self], data_type.clone());
        }
        let is_widening = matches!(
            (&self.data_type, data_type),
            (DataType::Int32, DataType::Int64 | DataType::Float64) | (DataType::Int64, DataType::Float64)
        );
        let changes_precision = is_timestamp(&self.data_type) && is_timestamp(data_type);
        let nullable = self.nullable || !(is_widening || changes_precision);
        Expr::new_call(Function::Cast, vec![self], data_type.clone(), nullable)
    }

    /// Skips any casts between TIMESTAMP and TIMESTAMP(6). They keep the millisecond, and so the event time.
    pub(crate) fn without_precision_cast(&self) -> &Expr {
        match self.as_call() {
            Some((Function::Cast, [operand])) if is_timestamp(&self.data_type) && is_timestamp(&operand.data_type) => {
                operand.without_precision_cast()
            }
            _ => self,
        }
    }

    /// Like [`Expr::as_column`], for a timestamp in either precision.
    pub(crate) fn as_time_column(&self) -> Option<usize> {
        self.without_precision_cast().as_column()
    }

    /// Returns true for a string literal with a timestamp that only a TIMESTAMP(6) can hold.
    pub(crate) fn has_microsecond_text(&self) -> bool {
        let micros = || {
            self.clone()
                .cast_to(&TIMESTAMP_MICROS)
                .as_literal()?
                .as_timestamp_micros()
        };
        matches!(self.as_literal(), Some(Value::Text(_)))
            && compat::MICROSECONDS.applies()
            && micros().is_some_and(|micros| micros % 1_000 != 0)
    }
}
