//! The scalar functions and operators of expressions.

use std::collections::HashSet;
use std::sync::Arc;

use super::matcher::Matcher;
use super::zone::Zone;
use crate::calendar::TimePattern;
pub use crate::calendar::{Part, Unit};
pub use crate::encoding::json_path::Step;
use crate::expr::call::library::Library;
use crate::expr::call::nested::Nested;

/// A scalar function or operator. Its arguments are already coerced to the expected types.
#[derive(Debug, Clone, PartialEq)]
pub enum Function {
    // Numbers, timestamps and intervals.
    /// `a + b`
    Add,
    /// `a - b`
    Subtract,
    /// `a * b`
    Multiply,
    /// `a / b`
    Divide,
    /// `a % b`
    Modulo,
    /// `-a`
    Negate,
    /// `ABS(a)`
    Abs,
    /// -1, 0 or 1
    Sign,
    /// Rounds half away from zero to this many decimal places.
    Round(i32),
    /// Truncates to this many decimal places.
    Truncate(i32),
    /// Rounds down to an integer.
    Floor,
    /// Rounds up to an integer.
    Ceil,
    /// A function of DOUBLEs.
    Math(Math),

    // Comparison and logic.
    /// A comparison such as `a = b`.
    Compare(Comparison),
    /// `a IS [NOT] DISTINCT FROM b`
    Distinct {
        /// True for IS NOT DISTINCT FROM.
        not: bool,
    },
    /// `a AND b`
    And,
    /// `a OR b`
    Or,
    /// `NOT a`
    Not,
    /// `a IS NULL`
    IsNull,
    /// `a IS TRUE` or, with `false`, `a IS FALSE`. Never NULL.
    Is(bool),
    /// `a IN (...)` with constants, which may include NULL.
    In(Set),

    // Conditionals and casts.
    /// `CASE`. The arguments are pairs of a condition and a result, followed by the ELSE result.
    Case,
    /// The first argument that is not NULL.
    Coalesce,
    /// `NULLIF(a, b)`. The arguments are `a`, followed by `a` and `b` cast to their common type.
    NullIf,
    /// `GREATEST` if the flag is true, `LEAST` otherwise. NULL arguments are skipped.
    Greatest(bool),
    /// Casts to the type of the expression.
    Cast,

    // Strings.
    /// `a || b || ...`: NULL if any operand is NULL.
    Join,
    /// `CONCAT(a, b, ...)`, which skips NULLs.
    Concat,
    /// `CONCAT_WS(separator, a, b, ...)`
    ConcatWith,
    /// A function from one string to another.
    Change(Change),
    /// The number of characters.
    Length,
    /// The number of bytes.
    Bytes,
    /// The position of the first string in the second, from 1; 0 if it is absent.
    Position,
    /// `SUBSTRING(text, start [, length])`, with `start` from 1.
    Substring,
    /// `LEFT` if the flag is true, `RIGHT` otherwise: the first or last characters of a string.
    Left(bool),
    /// `REPLACE(text, from, to)`
    Replace,
    /// Returns the nth part of a split string. `SPLIT_PART` counts from 1 and returns an empty string for a missing
    /// part. `SPLIT_INDEX` counts from 0 and returns NULL.
    Split {
        /// True for SPLIT_INDEX.
        from_zero: bool,
    },
    /// `TRIM(text [, characters])`
    Trim(TrimSides),
    /// Tests if the first string starts with the second.
    StartsWith,
    /// Tests if the first string ends with the second.
    EndsWith,
    /// Tests if the first string contains the second.
    Contains,
    /// `LIKE`, `REGEXP_LIKE`
    Matches(Matcher),
    /// `REGEXP_EXTRACT`: the match of a capture group.
    Extract(Matcher, usize),
    /// `REGEXP_REPLACE`, with the text and the replacement as arguments.
    ReplaceMatches(Matcher),
    /// `JSON_VALUE`, the scalar at a path; or `JSON_QUERY`, the object or array there as text.
    Json {
        /// The path.
        steps: Vec<Step>,
        /// True for `JSON_QUERY`.
        whole: bool,
    },
    /// `LPAD(text, length [, padding])` or, with `false`, RPAD.
    Pad(bool),
    /// `REPEAT(text, count)`
    Repeat,
    /// A random UUID.
    Uuid,

    // Nested types.
    /// A function of arrays and rows.
    Nested(Nested),

    // Time.
    /// Extracts a field of a timestamp.
    Part(Part),
    /// Truncates a timestamp to a unit.
    Floored(Unit),
    /// Adds months to a timestamp.
    AddMonths,
    /// The number of whole units from the first timestamp to the second.
    Between(Unit),
    /// Formats a timestamp with a pattern.
    Format(TimePattern),
    /// Parses a timestamp with a pattern.
    Parse(TimePattern),
    /// Converts a UTC timestamp to the local time of a zone.
    Clock(Zone),
    /// Converts the local time of a zone to a UTC timestamp.
    Moment(Zone),
    /// The current time.
    Now,
    /// A random number from 0 to less than 1.
    Random,

    /// A function for JSON, maps, URLs, base64 or time zones.
    Library(Library),
}

impl Function {
    pub(super) const GREATEST: Function = Function::Greatest(true);
    pub(super) const LEAST: Function = Function::Greatest(false);

    /// Builds a call whose result may be NULL. The arguments must already have the expected types.
    pub(super) fn apply(self, arguments: Vec<super::Expr>, data_type: crate::batch::DataType) -> super::Expr {
        super::Expr::new_call(self, arguments, data_type, true)
    }

    /// An estimate of the memory that its constant parameters take.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Function::In(set) => set
                .values
                .iter()
                .map(|value| 2 * (size_of_val(value) + value.heap_bytes()))
                .sum(),
            Function::Matches(matcher) | Function::Extract(matcher, _) | Function::ReplaceMatches(matcher) => {
                2 * matcher.text.len()
            }
            Function::Json { steps, .. } | Function::Library(Library::JsonExists(steps) | Library::JsonText(steps)) => {
                let bytes = |step: &Step| match step {
                    Step::Key(key) => size_of_val(step) + key.len(),
                    Step::Index(_) => size_of_val(step),
                };
                steps.iter().map(bytes).sum()
            }
            // Each character becomes a field.
            Function::Format(pattern) | Function::Parse(pattern) => 24 * pattern.as_str().len(),
            _ => 0,
        }
    }

    /// Returns true if a call with constant arguments can be evaluated at planning time.
    pub(super) fn is_constant(&self) -> bool {
        !matches!(
            self,
            Function::Now | Function::Random | Function::Uuid | Function::Library(Library::Scalar(_))
        )
    }

    /// Returns true if each row gets a different result, whatever the arguments are.
    pub(super) fn is_random(&self) -> bool {
        matches!(self, Function::Random | Function::Uuid)
    }
}

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `=`
    Equal,
    /// `<>`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterEqual,
}

impl Comparison {
    /// Returns the operator for swapped operands.
    pub(crate) fn swapped(self) -> Comparison {
        match self {
            Comparison::Less => Comparison::Greater,
            Comparison::LessEqual => Comparison::GreaterEqual,
            Comparison::Greater => Comparison::Less,
            Comparison::GreaterEqual => Comparison::LessEqual,
            same => same,
        }
    }
}

/// Functions of DOUBLEs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Math {
    Power,
    Sqrt,
    Exp,
    Ln,
    Log10,
    Log2,
    Sin,
    Cos,
    Tan,
    Asin,
    Acos,
    Atan,
    Atan2,
    Degrees,
    Radians,
}

/// Functions from one string to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// `LOWER`
    Lower,
    /// `UPPER`
    Upper,
    /// `REVERSE`
    Reverse,
    /// `INITCAP`: the first letter of each word in upper case, the rest in lower case.
    Capital,
    /// `MD5`, as hexadecimal digits.
    Md5,
    /// `SHA256`, as hexadecimal digits.
    Sha256,
}

/// The ends of a string that TRIM applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrimSides {
    /// The beginning.
    pub start: bool,
    /// The end.
    pub end: bool,
}

/// The constant list of IN.
#[derive(Debug, Clone, PartialEq)]
pub struct Set {
    /// The values as they were written, all of one type.
    pub(super) values: Vec<super::Value>,
    pub(super) keys: Arc<Keys>,
}

/// The non-NULL values, in a form for lookup.
#[derive(Debug, PartialEq)]
pub(super) enum Keys {
    /// Sorted.
    Numbers(Vec<i128>),
    /// The bits of DOUBLEs, sorted.
    Floats(Vec<u64>),
    Texts(HashSet<String>),
    Bytes(HashSet<Vec<u8>>),
}
