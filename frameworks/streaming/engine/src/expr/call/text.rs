//! Type checking of LIKE, concatenation, and the regular expression and JSON functions.

use super::signature::ArgumentType;
use super::{CallError, bytes, constant_integer, constant_text, json_path};
use crate::batch::DataType;
use crate::expr::function::Function;
use crate::expr::matcher::Matcher;
use crate::expr::replacement::Replacement;
use crate::expr::value::Value;
use crate::expr::{Expr, Library, compat};

/// Binds a string function. The number of arguments is already checked.
pub(super) fn call(name: &str, mut args: impl Iterator<Item = Expr>) -> Result<Expr, CallError> {
    let mut next = || args.next().unwrap_or_else(|| Expr::literal(Value::Null));
    match name {
        "REGEXP_LIKE" => {
            let text = next();
            matches(text, regex(&next(), name)?)
        }
        "REGEXP_EXTRACT" => {
            let text = ArgumentType::Text.coerce(next(), 0, name)?;
            let pattern = regex(&next(), name)?;
            let group = args.next().map(|group| constant_integer(&group, 2, "the group number"));
            let groups = pattern.as_regex().map_or(1, regex::Regex::captures_len);
            let group = group.transpose()?.unwrap_or(i64::from(groups > 1));
            let group = usize::try_from(group).ok().filter(|group| *group < groups);
            let group = group.ok_or_else(|| {
                CallError::at(
                    2,
                    format!("the pattern has no such group; its groups are 0 to {}", groups - 1),
                )
            })?;
            Ok(Function::Extract(pattern, group).apply(vec![text], DataType::Utf8))
        }
        "REGEXP_REPLACE" => {
            let text = ArgumentType::Text.coerce(next(), 0, name)?;
            let pattern = regex(&next(), name)?;
            let replacement = ArgumentType::Text.coerce(next(), 2, name)?;
            if compat::CONSTANT_CHECKS.applies()
                && let Some(Value::Text(replacement)) = replacement.as_literal()
                && let Some(regex) = pattern.as_regex()
            {
                Replacement::check(replacement, regex).map_err(|message| CallError::at(2, message))?;
            }
            Ok(Function::ReplaceMatches(pattern).apply(vec![text, replacement], DataType::Utf8))
        }
        "JSON_VALUE" | "JSON_QUERY" => {
            let text = ArgumentType::Text.coerce(next(), 0, name)?;
            let steps = json_path::parse_argument(&next(), name)?;
            let whole = name == "JSON_QUERY";
            Ok(Function::Json { steps, whole }.apply(vec![text], DataType::Utf8))
        }
        "INSTR" => {
            let (text, part) = (next(), next());
            Expr::call("POSITION", vec![part, text])
        }
        "LOCATE" => Expr::call("POSITION", vec![next(), next()]),
        _ => unreachable!("`bind_special` dispatches only these names"),
    }
}

impl Expr {
    /// Binds `self LIKE pattern`, or ILIKE if `ignore_case` is true.
    ///
    /// # Errors
    /// An operand is not a VARCHAR, or the pattern is an invalid constant.
    pub fn like(self, pattern: &Expr, escape: Option<char>, ignore_case: bool) -> Result<Expr, CallError> {
        let Some(Value::Text(pattern)) = pattern.as_literal() else {
            let function = Function::Library(Library::Like { escape, ignore_case });
            let text = ArgumentType::Text.coerce(self, 0, function.sql_name())?;
            let pattern = ArgumentType::Text.coerce(pattern.clone(), 1, function.sql_name())?;
            return Ok(function.apply(vec![text, pattern], DataType::Boolean));
        };
        let matcher = Matcher::like(pattern, escape, ignore_case).map_err(|message| CallError::at(1, message))?;
        matches(self, matcher)
    }

    /// `left || right`.
    pub(crate) fn concat(left: Expr, right: Expr) -> Result<Expr, CallError> {
        if left.data_type == DataType::Binary || right.data_type == DataType::Binary {
            return bytes::concatenated(left, right);
        }
        let left = ArgumentType::Any.coerce(left, 0, "||")?;
        let right = ArgumentType::Any.coerce(right, 1, "||")?;
        let mut parts = Vec::new();
        for side in [left, right] {
            match side.as_call() {
                Some((Function::Join, operands)) => parts.extend(operands.iter().cloned()),
                _ => parts.push(side),
            }
        }
        Ok(Function::Join.apply(parts, DataType::Utf8))
    }
}

pub(super) fn matches(text: Expr, matcher: Matcher) -> Result<Expr, CallError> {
    let text = ArgumentType::Text.coerce(text, 0, matcher.operator)?;
    Ok(Function::Matches(matcher).apply(vec![text], DataType::Boolean))
}

fn regex(expr: &Expr, name: &str) -> Result<Matcher, CallError> {
    let pattern = constant_text(expr, 1, &format!("the pattern of {name}"))?;
    Matcher::regex(&pattern).map_err(|message| CallError::at(1, message))
}
