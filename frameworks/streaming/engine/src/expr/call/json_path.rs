//! The parser for JSON paths in function arguments.

use super::{CallError, constant_text};
use crate::expr::Expr;
use crate::expr::function::Step;

/// Parses the path in the second argument of the function `name`.
pub(in crate::expr) fn parse_argument(path: &Expr, name: &str) -> Result<Vec<Step>, CallError> {
    let path = constant_text(path, 1, &format!("the path of {name}"))?;
    let message = || format!("invalid JSON path '{path}'; expected a form such as '$.name.list[0]' or '$[\"a name\"]'");
    steps(&path).ok_or_else(|| CallError::at(1, message()))
}

/// Parses a path such as `$.name.list[0]`.
fn steps(path: &str) -> Option<Vec<Step>> {
    let path = path.trim();
    // The SQL/JSON modes `lax` and `strict` are accepted and treated alike: a missing member is not an error.
    let mode = path.strip_prefix("lax ").or_else(|| path.strip_prefix("strict "));
    let mut rest = mode.unwrap_or(path).trim_start().strip_prefix('$')?;
    let mut steps = Vec::new();
    while !rest.is_empty() {
        let (step, tail) = match (rest.strip_prefix('.'), rest.strip_prefix('[')) {
            (Some(member), _) if member.starts_with(['"', '\'']) => parse_quoted_key(member)?,
            (Some(member), _) => {
                let (name, tail) = member.split_at(member.find(['.', '[']).unwrap_or(member.len()));
                (Step::Key((!name.is_empty()).then(|| name.to_owned())?), tail)
            }
            (None, inner) => {
                let inner = inner?.trim_start();
                let (step, tail) = match inner.starts_with(['"', '\'']) {
                    true => parse_quoted_key(inner)?,
                    false => {
                        let (index, tail) = inner.split_at(inner.find(']')?);
                        (Step::Index(index.trim().parse().ok()?), tail)
                    }
                };
                (step, tail.trim_start().strip_prefix(']')?)
            }
        };
        steps.push(step);
        rest = tail;
    }
    Some(steps)
}

/// Parses a quoted member name with backslash escapes. Also returns the rest of the text.
fn parse_quoted_key(text: &str) -> Option<(Step, &str)> {
    let mut characters = text.chars();
    let quote = characters.next()?;
    let mut name = String::new();
    loop {
        match characters.next()? {
            '\\' => name.push(characters.next()?),
            character if character == quote => return Some((Step::Key(name), characters.as_str())),
            character => name.push(character),
        }
    }
}
