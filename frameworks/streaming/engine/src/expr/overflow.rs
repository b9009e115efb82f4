//! Detection and counting of numeric overflows. A result that does not fit its type is rejected: it becomes NULL, and
//! the job counts and reports it.
//!
//! Many operators evaluate expressions and aggregates, so the count is a thread-local. The worker takes it after each
//! call of an operator.

use std::cell::RefCell;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, Decimal128Array, Int64Array};
use arrow_buffer::BooleanBuffer;

use super::call::library::Library;
use super::function::{Function, Math};
use super::types::{is_integer, is_number, is_widening};
use super::value::type_name;
use super::{Expr, Numeric, Operand};
use crate::batch::{DataType, RecordBatch, row_text};
use crate::encoding::json_nested::{has_overflow, is_nested};

/// Stands for a sum beyond 128 bits. It fits no type.
pub(crate) const OVERFLOWED: i128 = i128::MAX;

thread_local! {
    static COUNTED: RefCell<Option<(u64, String)>> = const { RefCell::new(None) };
}

fn count(rows: usize, describe: impl FnOnce() -> String) {
    if rows > 0 {
        COUNTED.with_borrow_mut(|counted| counted.get_or_insert_with(|| (0, describe())).0 += rows as u64);
    }
}

/// Returns the number of overflows on this thread since the last call, and a description of the first.
pub(crate) fn take() -> Option<(u64, String)> {
    COUNTED.take()
}

/// Runs a computation whose overflows were counted before.
pub(crate) fn uncounted<T>(compute: impl FnOnce() -> T) -> T {
    let counted = COUNTED.take();
    let result = compute();
    COUNTED.set(counted);
    result
}

/// Builds a BIGINT or DECIMAL column from unscaled sums, and counts those that do not fit.
pub(crate) fn exact_sums(data_type: &DataType, sums: impl Iterator<Item = Option<i128>>) -> ArrayRef {
    let range = match data_type {
        DataType::Decimal128(precision, _) => {
            1 - 10_i128.pow((*precision).into())..=10_i128.pow((*precision).into()) - 1
        }
        _ => i64::MIN.into()..=i64::MAX.into(),
    };
    let mut overflows = 0;
    let sums = sums.map(|sum| {
        let fitting = sum.filter(|sum| range.contains(sum));
        overflows += usize::from(fitting != sum);
        fitting
    });
    let column: ArrayRef = match data_type {
        DataType::Decimal128(..) => Arc::new(sums.collect::<Decimal128Array>().with_data_type(data_type.clone())),
        _ => Arc::new(sums.map(|sum| Some(sum? as i64)).collect::<Int64Array>()),
    };
    count(overflows, || format!("a SUM of type {}", type_name(data_type)));
    column
}

/// The calls that overflowed in one evaluation of an expression, each with its rows of the batch.
#[derive(Default)]
pub(super) struct Overflows<'a> {
    calls: Vec<(&'a Expr, BooleanBuffer)>,
}

impl<'a> Overflows<'a> {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Adds the rows in which `call` overflowed. The batch has `rows` rows.
    pub(super) fn detect(&mut self, call: &'a Expr, operands: &[Operand], result: &Operand, rows: usize) {
        let Some((function, arguments)) = call.as_call() else {
            return;
        };
        if *function == Function::Cast && has_lost_number(&operands[0].array, &result.array) {
            let (from, to) = (operands[0].to_array(rows), result.to_array(rows));
            let overflowed = |row| has_lost_number(&from.slice(row, 1), &to.slice(row, 1));
            return self.calls.push((call, BooleanBuffer::collect_bool(rows, overflowed)));
        }
        if *function == Function::Cast && *operands[0].array.data_type() == DataType::Utf8 && is_nested(&call.data_type)
        {
            let texts = operands[0].to_array(rows);
            let overflows =
                |text: Option<&str>| text.is_some_and(|text| has_overflow(text.as_bytes(), &call.data_type));
            let overflowed: BooleanBuffer = texts.as_string::<i32>().iter().map(overflows).collect();
            return self
                .calls
                .extend((overflowed.count_set_bits() > 0).then_some((call, overflowed)));
        }
        if result.array.null_count() == 0 || !can_overflow(function, arguments, &call.data_type) {
            return;
        }
        let nulls = !&is_valid(result, rows);
        let failed = operands
            .iter()
            .fold(nulls, |failed, operand| &failed & &is_valid(operand, rows));
        if failed.count_set_bits() == 0 {
            return;
        }
        // Division by zero and text that is not a number are NULL by definition.
        let overflowed = match (function, operands[0].array.data_type()) {
            (Function::Divide, _) => {
                let Ok(divisors) = arrow_cast::cast(&operands[1].to_array(rows), &DataType::Float64) else {
                    return;
                };
                let divisors = divisors.as_primitive::<Float64Type>();
                BooleanBuffer::collect_bool(rows, |row| failed.value(row) && divisors.value(row) != 0.0)
            }
            (_, DataType::Utf8) => {
                let texts = operands[0].to_array(rows);
                let is_numeral = |row| is_numeral(texts.as_string::<i32>().value(row).trim(), &call.data_type);
                BooleanBuffer::collect_bool(rows, |row| failed.value(row) && is_numeral(row))
            }
            _ => failed,
        };
        self.calls.push((call, overflowed));
    }

    /// Keeps the overflows from index `first` on only in the rows where `function` needs the argument that follows
    /// `earlier`. All arguments are computed for all rows, but `CASE WHEN n < 100 THEN n * n END` never overflows.
    pub(super) fn keep_needed(&mut self, first: usize, function: &Function, earlier: &[Operand], rows: usize) {
        if first == self.calls.len() {
            return;
        }
        let is = |operand: &Operand, truth: bool| {
            let values = operand.to_array(rows).as_boolean().values().clone();
            &is_valid(operand, rows) & &if truth { values } else { !&values }
        };
        for (index, operand) in earlier.iter().enumerate() {
            let needed = match function {
                Function::Case if index % 2 == 1 => continue,
                Function::Case if index + 1 == earlier.len() => is(operand, true),
                Function::Case | Function::Or => !&is(operand, true),
                Function::And => !&is(operand, false),
                Function::Coalesce => !&is_valid(operand, rows),
                _ => return,
            };
            for (_, overflowed) in &mut self.calls[first..] {
                *overflowed = &*overflowed & &needed;
            }
        }
    }

    /// The first call that overflowed, with the row.
    pub(super) fn first(&self) -> Option<(&'a Expr, usize)> {
        let mut calls = self.calls.iter();
        calls.find_map(|(call, overflowed)| Some((*call, overflowed.set_indices().next()?)))
    }

    /// Counts each row with an overflow once.
    pub(super) fn count(&self, batch: &RecordBatch) {
        let Some((call, row)) = self.first() else { return };
        let none = BooleanBuffer::new_unset(batch.num_rows());
        let rows = self.calls.iter().fold(none, |rows, (_, overflowed)| &rows | overflowed);
        count(rows.count_set_bits(), || {
            let mut columns = std::collections::BTreeSet::new();
            call.visit_columns(&mut |column| {
                columns.insert(column);
            });
            let inputs = batch.project(&Vec::from_iter(columns));
            let inputs = inputs.map(|inputs| row_text(&inputs, 0..inputs.num_columns(), row));
            let data_type = type_name(&call.data_type);
            format!("{call} of type {data_type}, for {}", inputs.unwrap_or_default())
        });
    }
}

impl Expr {
    /// Returns true if a built-in call can overflow, other than in the arguments of a user-defined function.
    pub(crate) fn can_overflow(&self) -> bool {
        match self.as_call() {
            None | Some((Function::Library(Library::Scalar(_)), _)) => false,
            Some((function, arguments)) => {
                can_overflow(function, arguments, &self.data_type) || arguments.iter().any(Expr::can_overflow)
            }
        }
    }

    /// Returns true if `part` occurs in a position that every row needs.
    pub(crate) fn always_needs(&self, part: &Expr) -> bool {
        let needed = match self.as_call() {
            Some((Function::Case | Function::Coalesce | Function::And | Function::Or, [first, ..])) => {
                std::slice::from_ref(first)
            }
            _ => self.arguments(),
        };
        self == part || needed.iter().any(|argument| argument.always_needs(part))
    }
}

/// Returns true if the function yields NULL for a result that does not fit.
fn can_overflow(function: &Function, arguments: &[Expr], data_type: &DataType) -> bool {
    match function {
        Function::Add
        | Function::Subtract
        | Function::Multiply
        | Function::Divide
        | Function::Negate
        | Function::Abs
        | Function::Round(_)
        | Function::Floor
        | Function::Ceil
        | Function::Math(Math::Power | Math::Exp | Math::Degrees)
        | Function::Library(Library::Numeric(Numeric::Round(_) | Numeric::Cast | Numeric::SmallInteger(_))) => true,
        Function::Cast => is_number(data_type) && !is_widening(&arguments[0].data_type, data_type),
        _ => false,
    }
}

/// Returns true if a cast between ARRAYs or ROWs has replaced a number within them by NULL.
fn has_lost_number(from: &ArrayRef, to: &ArrayRef) -> bool {
    let is_lost = |(from, to): (&ArrayRef, &ArrayRef)| match is_number(from.data_type()) && is_number(to.data_type()) {
        true => to.null_count() > from.null_count(),
        false => has_lost_number(from, to),
    };
    let elements = |array: &ArrayRef| {
        let (list, offsets) = (array.as_list::<i32>(), array.as_list::<i32>().offsets());
        list.values()
            .slice(offsets[0] as usize, (offsets[list.len()] - offsets[0]) as usize)
    };
    match (from.data_type(), to.data_type()) {
        (DataType::List(_), DataType::List(_)) => is_lost((&elements(from), &elements(to))),
        (DataType::Struct(_), DataType::Struct(_)) => {
            let mut fields = from.as_struct().columns().iter().zip(to.as_struct().columns());
            fields.any(is_lost)
        }
        _ => false,
    }
}

fn is_valid(operand: &Operand, rows: usize) -> BooleanBuffer {
    match (operand.array.logical_nulls(), operand.is_scalar) {
        (Some(nulls), false) => nulls.into_inner(),
        (Some(nulls), true) if nulls.is_null(0) => BooleanBuffer::new_unset(rows),
        _ => BooleanBuffer::new_set(rows),
    }
}

/// Returns true if the text has the form of a number of this type, whatever its size.
fn is_numeral(text: &str, data_type: &DataType) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_digit() || b"+-".contains(&byte) || (!is_integer(data_type) && b".eE".contains(&byte));
    text.bytes().all(is_allowed) && text.parse::<f64>().is_ok()
}
