//! Formatting of expressions as SQL.

use std::fmt;

use super::call::signature_name;
use super::function::{Comparison, Function, Part, Step, Unit};
use super::value::type_name;
use super::{Expr, Kind, Value};
use crate::expr::call::library::Library;
use crate::expr::call::nested::Nested;

impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Kind::Column { name, .. } => f.write_str(name),
            Kind::Literal(value) => write!(f, "{value}"),
            Kind::Call { function, arguments } => self.show_call(f, function, arguments),
        }
    }
}

/// An operand, in parentheses if it is an operator too.
struct Parenthesized<'a>(&'a Expr);

impl fmt::Display for Parenthesized<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.kind {
            Kind::Call { function, .. } if function.is_operator() => write!(f, "({})", self.0),
            _ => write!(f, "{}", self.0),
        }
    }
}

impl Expr {
    fn show_call(&self, f: &mut fmt::Formatter<'_>, function: &Function, arguments: &[Expr]) -> fmt::Result {
        match (function, arguments) {
            // A chain of the same operator needs no parentheses.
            (Function::And | Function::Or, [left, right]) => {
                let has_same_operator = |side: &Expr| side.as_call().is_some_and(|(inner, _)| inner == function);
                for (index, side) in [left, right].into_iter().enumerate() {
                    if index > 0 {
                        write!(f, " {} ", function.sql_name())?;
                    }
                    match has_same_operator(side) {
                        true => write!(f, "{side}")?,
                        false => write!(f, "{}", Parenthesized(side))?,
                    }
                }
                Ok(())
            }
            // Omit the internal arguments that `planner::volatile` adds to RAND(), UUID() and NOW(): they are not valid
            // SQL.
            (Function::Random | Function::Uuid, _) => write!(f, "{}()", function.sql_name()),
            (Function::Now, [stored]) => write!(f, "{stored}"),
            (Function::Library(Library::Scalar(model)), _) if model.is_model() => {
                write!(f, "PREDICT({}, {})", model.name, CommaSeparated(arguments))
            }
            (Function::Library(Library::Numeric(numeric)), _) => {
                let suffix = numeric.sql_suffix(&self.data_type);
                write!(f, "{}({}{suffix})", numeric.sql_name(), CommaSeparated(arguments))
            }
            (Function::IsNull, [operand]) => write!(f, "{} IS NULL", Parenthesized(operand)),
            (Function::Is(truth), [operand]) => write!(f, "{} IS {}", Parenthesized(operand), Value::Boolean(*truth)),
            (Function::Not, [operand]) => match operand.as_call() {
                Some((Function::IsNull, [operand])) => write!(f, "{} IS NOT NULL", Parenthesized(operand)),
                _ => write!(f, "NOT {}", Parenthesized(operand)),
            },
            (Function::Negate, [operand]) => write!(f, "-{}", Parenthesized(operand)),
            (Function::In(set), [operand]) => {
                write!(f, "{} IN ({})", Parenthesized(operand), CommaSeparated(&set.values))
            }
            (Function::Matches(matcher), [operand]) if matcher.operator != "REGEXP" => {
                let pattern = Quoted(&matcher.text);
                write!(f, "{} {} {pattern}", Parenthesized(operand), matcher.operator)
            }
            (Function::Nested(Nested::Field(index)), [operand]) => match operand.data_type() {
                crate::batch::DataType::Struct(fields) => {
                    write!(f, "{}.{}", Parenthesized(operand), fields[*index].name())
                }
                _ => write!(f, "{operand}"),
            },
            (Function::Nested(Nested::Element), [list, index]) => write!(f, "{}[{index}]", Parenthesized(list)),
            (Function::Cast, [operand]) => write!(f, "CAST({operand} AS {})", type_name(&self.data_type)),
            (Function::Case, [branches @ .., otherwise]) => {
                f.write_str("CASE")?;
                for branch in branches.chunks_exact(2) {
                    write!(f, " WHEN {} THEN {}", branch[0], branch[1])?;
                }
                if otherwise.as_literal() != Some(&Value::Null) {
                    write!(f, " ELSE {otherwise}")?;
                }
                f.write_str(" END")
            }
            (Function::ReplaceMatches(matcher), [text, replacement]) => {
                write!(f, "REGEXP_REPLACE({text}, {}, {replacement})", Quoted(&matcher.text))
            }
            (Function::NullIf, [first, _, second]) => write!(f, "NULLIF({first}, {second})"),
            (Function::Part(part), [operand]) => write!(f, "EXTRACT({} FROM {operand})", name_in(&Part::ALL, part)),
            (Function::Floored(unit), [operand]) => write!(f, "DATE_TRUNC('{}', {operand})", name_in(&Unit::ALL, unit)),
            (
                Function::Library(
                    Library::TruncateInZone(unit) | Library::WindowStart(unit) | Library::WindowEnd(unit),
                ),
                _,
            ) => {
                let (name, unit) = (function.sql_name(), name_in(&Unit::ALL, unit));
                write!(f, "{name}('{unit}', {})", CommaSeparated(arguments))
            }
            (Function::Library(Library::Like { escape, .. }), [text, pattern]) => {
                write!(
                    f,
                    "{} {} {}",
                    Parenthesized(text),
                    function.sql_name(),
                    Parenthesized(pattern)
                )?;
                escape.map_or(Ok(()), |escape| write!(f, " ESCAPE {}", Quoted(&escape.to_string())))
            }
            (Function::Between(unit), [from, to]) => {
                write!(f, "TIMESTAMPDIFF({}, {from}, {to})", name_in(&Unit::ALL, unit))
            }
            (function, [left, right]) if function.is_operator() => {
                let operator = function.sql_name();
                write!(f, "{} {operator} {}", Parenthesized(left), Parenthesized(right))
            }
            (Function::Join, parts) => {
                for (index, part) in parts.iter().enumerate() {
                    let sign = if index > 0 { " || " } else { "" };
                    write!(f, "{sign}{}", Parenthesized(part))?;
                }
                Ok(())
            }
            _ => {
                let name = function.sql_name();
                write!(f, "{name}({}{})", CommaSeparated(arguments), Constants(function))
            }
        }
    }
}

/// A comma-separated list.
struct CommaSeparated<'a, T>(&'a [T]);

impl<T: fmt::Display> fmt::Display for CommaSeparated<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, item) in self.0.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(f, "{comma}{item}")?;
        }
        Ok(())
    }
}

struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", self.0.replace('\'', "''"))
    }
}

/// The constant parameters of a function, formatted as trailing arguments.
struct Constants<'a>(&'a Function);

impl fmt::Display for Constants<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Function::Round(places) | Function::Truncate(places) if *places != 0 => write!(f, ", {places}"),
            Function::Matches(matcher) => write!(f, ", {}", Quoted(&matcher.text)),
            Function::Extract(matcher, group) => write!(f, ", {}, {group}", Quoted(&matcher.text)),
            Function::Format(pattern) | Function::Parse(pattern) => write!(f, ", {}", Quoted(pattern.as_str())),
            Function::Clock(zone) | Function::Moment(zone) => write!(f, ", {}", Quoted(zone.name())),
            Function::Nested(Nested::Percentile(fraction)) => write!(f, ", {fraction}"),
            Function::Json { steps, .. } | Function::Library(Library::JsonExists(steps) | Library::JsonText(steps)) => {
                f.write_str(", '$")?;
                for step in steps {
                    match step {
                        Step::Key(name) if name.chars().all(|part| part.is_alphanumeric() || part == '_') => {
                            write!(f, ".{name}")?;
                        }
                        Step::Key(name) => {
                            let name = name.replace('\\', "\\\\").replace('"', "\\\"").replace('\'', "''");
                            write!(f, ".\"{name}\"")?;
                        }
                        Step::Index(index) => write!(f, "[{index}]")?,
                    }
                }
                f.write_str("'")
            }
            Function::Library(function) => {
                let mut constants = function.constants().into_iter();
                constants.try_for_each(|text| write!(f, ", {}", Quoted(text)))
            }
            _ => Ok(()),
        }
    }
}

/// Looks up the name of a value in a table such as [`Unit::ALL`].
fn name_in<T: PartialEq>(table: &[(&'static str, T)], value: &T) -> &'static str {
    let entry = table.iter().find(|(_, entry)| entry == value);
    entry.map_or("?", |(name, _)| name)
}

impl Function {
    fn is_operator(&self) -> bool {
        use Function::{
            Add, And, Compare, Distinct, Divide, In, Is, IsNull, Join, Matches, Modulo, Multiply, Negate, Not, Or,
            Subtract,
        };
        match self {
            Add
            | Subtract
            | Multiply
            | Divide
            | Modulo
            | Negate
            | Compare(_)
            | Distinct { .. }
            | And
            | Or
            | Not
            | IsNull
            | Is(_)
            | In(_)
            | Join
            | Function::Library(Library::Like { .. }) => true,
            Matches(matcher) => matcher.operator != "REGEXP",
            _ => false,
        }
    }

    pub(super) fn sql_name(&self) -> &str {
        match self {
            Function::Add => "+",
            Function::Subtract => "-",
            Function::Multiply => "*",
            Function::Divide => "/",
            Function::Modulo => "%",
            Function::Negate => "-",
            Function::Abs => "ABS",
            Function::Sign => "SIGN",
            Function::Round(_) => "ROUND",
            Function::Truncate(_) => "TRUNCATE",
            Function::Floor => "FLOOR",
            Function::Ceil => "CEIL",
            Function::Compare(comparison) => match comparison {
                Comparison::Equal => "=",
                Comparison::NotEqual => "<>",
                Comparison::Less => "<",
                Comparison::LessEqual => "<=",
                Comparison::Greater => ">",
                Comparison::GreaterEqual => ">=",
            },
            Function::Distinct { not: false } => "IS DISTINCT FROM",
            Function::Distinct { not: true } => "IS NOT DISTINCT FROM",
            Function::And => "AND",
            Function::Or => "OR",
            Function::Not => "NOT",
            Function::IsNull | Function::Is(_) => "IS",
            Function::In(_) => "IN",
            Function::Case => "CASE",
            Function::Coalesce => "COALESCE",
            Function::NullIf => "NULLIF",
            &Function::GREATEST => "GREATEST",
            &Function::LEAST => "LEAST",
            Function::Cast => "CAST",
            Function::Join => "||",
            Function::Nested(nested) => nested.sql_name(),
            Function::Library(function) => function.sql_name(),
            Function::Clock(_) => "AT_TIME_ZONE",
            Function::Moment(_) => "FROM_TIME_ZONE",
            Function::Matches(_) => "REGEXP_LIKE",
            Function::Extract(..) => "REGEXP_EXTRACT",
            Function::ReplaceMatches(_) => "REGEXP_REPLACE",
            Function::Json { whole: false, .. } => "JSON_VALUE",
            Function::Json { whole: true, .. } => "JSON_QUERY",
            Function::Part(_) => "EXTRACT",
            Function::Floored(_) => "DATE_TRUNC",
            Function::AddMonths => "ADD_MONTHS",
            Function::Between(_) => "TIMESTAMPDIFF",
            Function::Format(_) => "DATE_FORMAT",
            Function::Parse(_) => "TO_TIMESTAMP",
            other => signature_name(other).unwrap_or("?"),
        }
    }
}
