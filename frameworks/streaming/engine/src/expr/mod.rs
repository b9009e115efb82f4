//! Expressions over the columns of a batch.
//!
//! Expressions are typed at planning time. Built-in functions never fail: overflow, division by zero and invalid
//! conversions yield NULL, and a job counts the overflows. Only a [`ScalarFunction`] can fail.

pub(crate) mod budget;
mod call;
pub(crate) mod compat;
mod display;
mod function;
mod kernel;
pub(crate) mod legacy;
mod matcher;
pub(crate) mod overflow;
mod replacement;
mod scalar_function;
mod suggestions;
#[cfg(test)]
mod tests;
mod types;
mod value;
mod zone;

use arrow_array::{Array, ArrayRef, new_null_array};

use self::budget::MemoryReservation;
#[cfg(test)]
pub(crate) use self::call::describe_signature;
pub use self::call::library::{Library, UrlPart};
pub use self::call::nested::Nested;
pub(crate) use self::call::nested::{list_of, percentile};
pub use self::call::numeric::Numeric;
pub use self::call::{CallError, function_names};
pub(crate) use self::call::{unit, unit_names};
pub use self::function::{Change, Comparison, Function, Math, Part, Set, Step, TrimSides, Unit};
use self::kernel::Operand;
pub use self::matcher::Matcher;
#[cfg(feature = "kafka")]
pub(crate) use self::matcher::compile_regex;
use self::overflow::Overflows;
#[cfg(feature = "models")]
pub(crate) use self::scalar_function::Implementation;
pub(crate) use self::scalar_function::coerce_arguments;
pub use self::scalar_function::{FunctionError, ScalarFunction};
pub use self::types::common_type;
pub(crate) use self::types::{is_number, is_widening};
pub use self::value::{INTERVAL, Value, type_name};
pub use self::zone::Zone;
use crate::batch::{DataType, RecordBatch, Schema, batch_with_rows};
pub use crate::calendar::TimePattern;
#[allow(deprecated)]
pub use crate::deprecated::Ends;

/// A typed expression.
#[derive(Debug, Clone, PartialEq)]
pub struct Expr {
    kind: Kind,
    data_type: DataType,
    nullable: bool,
    /// Counts this node's memory against the planning budget.
    reservation: MemoryReservation,
}

#[derive(Debug, Clone, PartialEq)]
enum Kind {
    Column { index: usize, name: String },
    Literal(Value),
    Call { function: Function, arguments: Vec<Expr> },
}

impl Expr {
    /// A reference to a column of a schema.
    ///
    /// # Panics
    /// Panics if the schema has no such column.
    pub fn column(schema: &Schema, index: usize) -> Expr {
        let field = schema.field(index);
        Expr::column_of(index, field.name(), field.data_type().clone(), field.is_nullable())
    }

    fn new(kind: Kind, data_type: DataType, nullable: bool) -> Expr {
        let heap_bytes = match &kind {
            Kind::Column { name, .. } => name.len(),
            Kind::Literal(value) => value.heap_bytes(),
            Kind::Call { function, .. } => function.heap_bytes(),
        };
        Expr {
            reservation: MemoryReservation::new(size_of::<Expr>() + heap_bytes),
            kind,
            data_type,
            nullable,
        }
    }

    /// Builds a column reference without looking the column up in a schema.
    pub(crate) fn column_of(index: usize, name: &str, data_type: DataType, nullable: bool) -> Expr {
        let name = name.to_owned();
        Expr::new(Kind::Column { index, name }, data_type, nullable)
    }

    /// Builds a reference to a column that has the type and the nullability of this expression.
    pub(crate) fn reference(&self, index: usize, name: &str) -> Expr {
        Expr::column_of(index, name, self.data_type.clone(), self.nullable)
    }

    /// A literal.
    pub fn literal(value: Value) -> Expr {
        let (data_type, nullable) = (value.data_type().unwrap_or(DataType::Null), value == Value::Null);
        Expr::new(Kind::Literal(value), data_type, nullable)
    }

    /// A typed NULL.
    pub fn null(data_type: DataType) -> Expr {
        Expr::new(Kind::Literal(Value::Null), data_type, true)
    }

    /// Builds a call whose arguments are already coerced. Folds it if all arguments are constants.
    fn new_call(function: Function, arguments: Vec<Expr>, data_type: DataType, nullable: bool) -> Expr {
        budget::check_type(&data_type);
        let constant = function.is_constant() && arguments.iter().all(|argument| argument.as_literal().is_some());
        let expr = Expr::new(Kind::Call { function, arguments }, data_type, nullable);
        if constant { expr.folded() } else { expr }
    }

    fn folded(self) -> Expr {
        let row = batch_with_rows(&Schema::empty().into(), Vec::new(), 1).expect("no columns match the empty schema");
        // A call that fails or overflows stays in the plan, and reports that when it runs.
        let mut overflows = Overflows::default();
        let value = self.operand(&row, &mut overflows).ok();
        let is_valid = overflows.first().is_none() || !compat::COUNTED_OVERFLOWS.applies();
        let Some(value) = value.filter(|_| is_valid) else {
            return self;
        };
        let value = Value::from_array(&value.array, 0);
        let nullable = value == Value::Null;
        Expr::new(Kind::Literal(value), self.data_type, nullable)
    }

    /// The result type.
    pub fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// Returns true if the result may be NULL.
    pub fn nullable(&self) -> bool {
        self.nullable
    }

    /// Returns the column index if this is a plain column reference.
    pub fn as_column(&self) -> Option<usize> {
        match &self.kind {
            Kind::Column { index, .. } => Some(*index),
            _ => None,
        }
    }

    /// Returns the value if this is a literal.
    pub fn as_literal(&self) -> Option<&Value> {
        match &self.kind {
            Kind::Literal(value) => Some(value),
            _ => None,
        }
    }

    /// Returns the value if this is an INT or BIGINT literal.
    pub(crate) fn as_integer(&self) -> Option<i64> {
        match self.as_literal()? {
            Value::Int(value) => Some(i64::from(*value)),
            Value::BigInt(value) => Some(*value),
            _ => None,
        }
    }

    pub(crate) fn as_call(&self) -> Option<(&Function, &[Expr])> {
        match &self.kind {
            Kind::Call { function, arguments } => Some((function, arguments)),
            _ => None,
        }
    }

    /// The arguments of a call. Any other expression has none.
    pub(crate) fn arguments(&self) -> &[Expr] {
        self.as_call().map_or(&[], |(_, arguments)| arguments)
    }

    /// Returns the same call with other arguments. Any other expression is unchanged.
    pub(crate) fn with_arguments(&self, arguments: Vec<Expr>) -> Expr {
        match &self.kind {
            Kind::Call { function, .. } => {
                Expr::new_call(function.clone(), arguments, self.data_type.clone(), self.nullable)
            }
            _ => self.clone(),
        }
    }

    pub(crate) fn visit_columns(&self, visit: &mut impl FnMut(usize)) {
        match &self.kind {
            Kind::Column { index, .. } => visit(*index),
            Kind::Literal(_) => {}
            Kind::Call { arguments, .. } => arguments.iter().for_each(|argument| argument.visit_columns(visit)),
        }
    }

    /// The number of nodes in the expression tree.
    pub(crate) fn size(&self) -> usize {
        1 + self.arguments().iter().map(Expr::size).sum::<usize>()
    }

    pub(crate) fn depth(&self) -> usize {
        1 + self.arguments().iter().map(Expr::depth).max().unwrap_or(0)
    }

    /// Rewrites the expression top-down: a subexpression is replaced if `replace` returns a value for it.
    pub(crate) fn transform(&self, replace: &mut impl FnMut(&Expr) -> Option<Expr>) -> Expr {
        if let Some(other) = replace(self) {
            return other;
        }
        let Kind::Call { function, arguments } = &self.kind else {
            return self.clone();
        };
        let arguments: Vec<Expr> = arguments.iter().map(|argument| argument.transform(replace)).collect();
        if let (Function::And | Function::Or, [left, right]) = (function, &arguments[..])
            && let Ok(simplified) = Expr::connective(function.clone(), left.clone(), right.clone())
        {
            return simplified;
        }
        Expr::new_call(function.clone(), arguments, self.data_type.clone(), self.nullable)
    }

    /// Returns the expression with its column indexes remapped.
    pub(crate) fn remap(&self, remap: &impl Fn(usize) -> usize) -> Expr {
        self.transform(&mut |expr| match &expr.kind {
            Kind::Column { index, name } => Some(expr.reference(remap(*index), name)),
            _ => None,
        })
    }

    /// Evaluates the expression for each row of a batch. The result has the type [`Expr::data_type`].
    ///
    /// # Errors
    /// A model or a registered function failed.
    pub fn try_evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef, CallError> {
        let mut overflows = Overflows::default();
        let result = self.operand(batch, &mut overflows)?;
        overflows.count(batch);
        Ok(result.to_array(batch.num_rows()))
    }

    /// Evaluates the expression, to a scalar if the result is the same for all rows.
    fn operand<'a>(&'a self, batch: &RecordBatch, overflows: &mut Overflows<'a>) -> Result<Operand, CallError> {
        let rows = batch.num_rows();
        Ok(match &self.kind {
            Kind::Column { index, .. } => match batch.columns().get(*index) {
                Some(column) if *column.data_type() == self.data_type => Operand::rows(column.clone()),
                _ => Operand::scalar(new_null_array(&self.data_type, 1)),
            },
            Kind::Literal(value) => Operand::scalar(value.to_array(&self.data_type)),
            // NOW(column) is a clock reading that an earlier node has stored.
            Kind::Call {
                function: Function::Now,
                arguments,
            } if let [stored] = &arguments[..] => stored.operand(batch, overflows)?,
            Kind::Call {
                function: Function::Library(Library::Scalar(function)),
                arguments,
            } => {
                let operands = arguments.iter().map(|argument| argument.operand(batch, overflows));
                let arrays = operands.map(|operand| operand.map(|operand| operand.to_array(rows)));
                Operand::rows(function.call(&arrays.collect::<Result<Vec<_>, _>>()?, rows)?)
            }
            Kind::Call { function, arguments } => {
                let mut operands = Vec::with_capacity(arguments.len());
                for argument in arguments {
                    let first = overflows.len();
                    let operand = argument.operand(batch, overflows)?;
                    overflows.keep_needed(first, function, &operands, rows);
                    operands.push(operand);
                }
                let is_scalar = operands.iter().all(|operand| operand.is_scalar) && !function.is_random();
                let rows = if is_scalar { 1 } else { rows };
                let array = kernel::call(function, &operands, rows, &self.data_type);
                debug_assert_eq!((array.len(), array.data_type()), (rows, &self.data_type), "{self}");
                let result = Operand { array, is_scalar };
                overflows.detect(self, &operands, &result, batch.num_rows());
                result
            }
        })
    }
}
