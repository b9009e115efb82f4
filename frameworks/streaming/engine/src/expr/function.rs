//! The functions that expressions are made of; operators are functions, too.

use std::collections::HashSet;
use std::sync::Arc;

use super::matcher::Matcher;
use super::zone::Zone;
use crate::calendar::TimePattern;
pub use crate::calendar::{Part, Unit};
pub use crate::encoding::json_path::Step;
use crate::expr::call::library::Library;
use crate::expr::call::nested::Nested;

/// What is computed of some arguments, which have the types that it wants.
#[derive(Debug, Clone, PartialEq)]
pub enum Function {
    // Numbers, moments and intervals.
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
    /// Rounds half away from zero, to so many places behind the point.
    Round(i32),
    /// Cuts off what is behind so many places behind the point.
    Truncate(i32),
    /// The next whole number below.
    Floor,
    /// The next whole number above.
    Ceil,
    /// A function of DOUBLEs.
    Math(Math),

    // Comparison and logic.
    /// `a = b` and its like.
    Compare(Comparison),
    /// `a IS [NOT] DISTINCT FROM b`
    Distinct {
        /// Whether equality is asked for.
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
    /// `a IS TRUE`, or, negated, `a IS FALSE`: never NULL.
    Is(bool),
    /// `a IN (...)` with values, of which one may be NULL.
    In(Set),

    // Choice and types.
    /// Condition, result, condition, result, ..., else.
    Case,
    /// The first argument that is not NULL.
    Coalesce,
    /// The first argument, or NULL where the two are equal.
    NullIf,
    /// The greatest argument that is not NULL, or, negated, the least.
    Greatest(bool),
    /// The same value as the type of the expression.
    Cast,

    // Text.
    /// `a || b || ...`: NULL where one is.
    Join,
    /// `CONCAT(a, b, ...)`: what is NULL is left out.
    Concat,
    /// `CONCAT_WS(separator, a, b, ...)`
    ConcatWith,
    /// A text of one text.
    Change(Change),
    /// The number of characters.
    Length,
    /// The number of bytes.
    Bytes,
    /// The place of the first text in the second, from 1; 0 if it is not there.
    Position,
    /// Text, start from 1, and, if it is there, length.
    Substring,
    /// The first characters of a text, or, negated, the last.
    Left(bool),
    /// Text, what is replaced, and what by.
    Replace,
    /// Text, separator, number of the part: from 1 and "" where there is none, or, as SPLIT_INDEX, from 0 and NULL.
    Split {
        /// Whether parts are counted from 0.
        from_zero: bool,
    },
    /// Text, and characters that are taken from its ends.
    Trim(Ends),
    /// Whether the first text begins with the second.
    StartsWith,
    /// Whether the first text ends with the second.
    EndsWith,
    /// Whether the second text is in the first.
    Contains,
    /// `LIKE`, `REGEXP_LIKE`
    Matches(Matcher),
    /// What a group of a pattern has found.
    Extract(Matcher, usize),
    /// Text, and what every match of the pattern is replaced by.
    ReplaceMatches(Matcher),
    /// What is at a path of a text that is JSON: a value, or, where `whole`, an object or an array as it stands.
    Json {
        /// The path.
        steps: Vec<Step>,
        /// Whether objects and arrays are wanted.
        whole: bool,
    },
    /// Text, length, and what fills it up to that at the beginning, or, negated, at the end.
    Pad(bool),
    /// Text, and how often it comes.
    Repeat,
    /// A text that no other is like.
    Uuid,

    // Values within others.
    /// A function of arrays and rows.
    Nested(Nested),

    // Time.
    /// A part of a moment.
    Part(Part),
    /// A moment, cut off to a unit.
    Floored(Unit),
    /// A moment and so many months later.
    AddMonths,
    /// How many whole units are from the first moment to the second.
    Between(Unit),
    /// A moment as a text by a pattern.
    Format(TimePattern),
    /// A text as a moment by a pattern.
    Parse(TimePattern),
    /// What the clocks of a zone show at a moment.
    Clock(Zone),
    /// The moment at which the clocks of a zone show something.
    Moment(Zone),
    /// The wall clock.
    Now,
    /// A random number from 0 to less than 1.
    Random,

    /// A function for JSON, maps, URLs, base64 or time zones.
    Library(Library),
}

impl Function {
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
            Function::Json { steps, .. } | Function::Library(Library::JsonExists(steps)) => {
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

    /// Whether the result depends on nothing but the arguments.
    pub(super) fn is_constant(&self) -> bool {
        !matches!(self, Function::Now | Function::Random | Function::Uuid)
    }

    /// Whether each row has another result, whatever the arguments are.
    pub(super) fn is_random(&self) -> bool {
        matches!(self, Function::Random | Function::Uuid)
    }
}

/// How two values are compared.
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
    /// The same with the sides exchanged.
    pub(crate) fn turned(self) -> Comparison {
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
#[allow(missing_docs, reason = "they are what their names say")]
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

/// Functions of one text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// `LOWER`
    Lower,
    /// `UPPER`
    Upper,
    /// `REVERSE`
    Reverse,
    /// `INITCAP`: each word begins with a capital, and goes on without.
    Capital,
    /// `MD5`, as hexadecimal digits.
    Md5,
    /// `SHA256`, as hexadecimal digits.
    Sha256,
}

/// Which ends of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ends {
    /// The beginning.
    pub start: bool,
    /// The end.
    pub end: bool,
}

/// Values that one is looked for among.
#[derive(Debug, Clone, PartialEq)]
pub struct Set {
    /// The values as they were written, all of one type.
    pub(super) values: Vec<super::Value>,
    pub(super) keys: Arc<Keys>,
}

/// The values without NULL, as they are looked up.
#[derive(Debug, PartialEq)]
pub(super) enum Keys {
    /// Sorted.
    Numbers(Vec<i128>),
    /// The bits of DOUBLEs, sorted.
    Floats(Vec<u64>),
    Texts(HashSet<String>),
    Bytes(HashSet<Vec<u8>>),
}
