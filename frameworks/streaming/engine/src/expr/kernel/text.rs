//! String kernels. Positions and lengths count characters. A result longer than [`BYTES_MAX`] is NULL.

use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, BooleanArray, Int32Array};
use md5::Digest;
use regex::Regex;

use super::{Operand, Texts};
use crate::encoding::json_path;
use crate::encoding::text::hex;
use crate::expr::function::{Change, Ends, Function};
use crate::expr::replacement::Replacement;

/// Limit on the length of one result.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Limit on the total length of a column, which stays below the range of its 32-bit offsets.
const COLUMN_BYTES_MAX: usize = 1 << 30;

/// Builds a string column. `of` appends the value of a row, or returns `None` for NULL.
pub(super) fn texts(rows: usize, mut of: impl FnMut(usize, &mut String) -> Option<()>) -> ArrayRef {
    let mut builder = StringBuilder::with_capacity(rows, rows * 16);
    let (mut text, mut all) = (String::new(), 0);
    for row in 0..rows {
        text.clear();
        match of(row, &mut text) {
            Some(()) if text.len() <= BYTES_MAX && all + text.len() <= COLUMN_BYTES_MAX => {
                all += text.len();
                builder.append_value(&text);
            }
            _ => builder.append_null(),
        }
    }
    Arc::new(builder.finish())
}

fn truths(rows: usize, of: impl Fn(usize) -> Option<bool>) -> ArrayRef {
    Arc::new((0..rows).map(of).collect::<BooleanArray>())
}

fn counts(rows: usize, of: impl Fn(usize) -> Option<usize>) -> ArrayRef {
    let count = |row| of(row).and_then(|count| i32::try_from(count).ok());
    Arc::new((0..rows).map(count).collect::<Int32Array>())
}

pub(super) fn call(function: &Function, operands: &[Operand], rows: usize) -> ArrayRef {
    let first = operands[0].texts();
    let text = |place: usize| operands[place].texts();
    let pair = |row: usize| Some((first.get(row)?, text(1).get(row)?));
    match function {
        Function::Join | Function::Concat | Function::ConcatWith => joined(function, operands, rows),
        Function::Change(change) => texts(rows, |row, into| changed(*change, first.get(row)?, into)),
        Function::Length => counts(rows, |row| Some(characters(first.get(row)?))),
        Function::Bytes => counts(rows, |row| Some(first.get(row)?.len())),
        Function::Position => counts(rows, |row| {
            let (part, text) = pair(row)?;
            Some(text.find(part).map_or(0, |at| characters(&text[..at]) + 1))
        }),
        Function::StartsWith => truths(rows, |row| pair(row).map(|(text, start)| text.starts_with(start))),
        Function::EndsWith => truths(rows, |row| pair(row).map(|(text, end)| text.ends_with(end))),
        Function::Contains => truths(rows, |row| pair(row).map(|(text, part)| text.contains(part))),
        Function::Matches(matcher) => truths(rows, |row| first.get(row).map(|text| matcher.matches(text))),
        Function::Substring => {
            let start = operands[1].values::<Int64Type>();
            let length = operands.get(2).map(Operand::values::<Int64Type>);
            texts(rows, |row, into| {
                let length = match &length {
                    Some(length) => length.get(row)?,
                    None => i64::MAX,
                };
                let part = substring(first.get(row)?, start.get(row)?, length)?;
                into.push_str(part);
                Some(())
            })
        }
        Function::Left(left) => {
            let count = operands[1].values::<Int64Type>();
            texts(rows, |row, into| {
                let (text, count) = (first.get(row)?, count.get(row)?.max(0));
                let skipped = if *left {
                    0
                } else {
                    (characters(text) as i64 - count).max(0)
                };
                into.push_str(substring(text, skipped + 1, count)?);
                Some(())
            })
        }
        Function::Replace => texts(rows, |row, into| {
            let (text, what, by) = (first.get(row)?, text(1).get(row)?, text(2).get(row)?);
            replaced(text, what, by, into)
        }),
        Function::Split { from_zero } => {
            let number = operands[2].values::<Int64Type>();
            texts(rows, |row, into| {
                let (text, separator) = pair(row)?;
                into.push_str(part(text, separator, number.get(row)?, *from_zero)?);
                Some(())
            })
        }
        Function::Trim(ends) => texts(rows, |row, into| {
            let ends_with = match operands.get(1) {
                Some(characters) => characters.texts().get(row)?,
                None => " ",
            };
            into.push_str(trimmed(first.get(row)?, ends_with, *ends));
            Some(())
        }),
        Function::Extract(matcher, group) => texts(rows, |row, into| {
            let found = matcher.as_regex()?.captures(first.get(row)?)?;
            into.push_str(found.get(*group)?.as_str());
            Some(())
        }),
        Function::ReplaceMatches(matcher) => {
            let by = text(1);
            let regex = matcher.as_regex();
            // A constant replacement is parsed once.
            let same = by.one.then(|| by.get(0)).flatten().zip(regex);
            let same = same.map(|(by, regex)| Replacement::new(by, regex));
            texts(rows, |row, into| match &same {
                Some(same) => matches_replaced(regex?, first.get(row)?, same, into),
                None => matches_replaced(regex?, first.get(row)?, &Replacement::new(by.get(row)?, regex?), into),
            })
        }
        Function::Json { steps, whole } => texts(rows, |row, into| {
            json_path::json_value(first.get(row)?, steps, *whole, into)
        }),
        Function::Pad(left) => {
            let length = operands[1].values::<Int64Type>();
            let with = operands.get(2).map(Operand::texts);
            texts(rows, |row, into| {
                let with = match &with {
                    Some(with) => with.get(row)?,
                    None => " ",
                };
                padded(first.get(row)?, length.get(row)?, with, *left, into)
            })
        }
        Function::Repeat => {
            let times = operands[1].values::<Int64Type>();
            texts(rows, |row, into| {
                let (text, times) = (first.get(row)?, usize::try_from(times.get(row)?).unwrap_or(0));
                let fits = text.len().checked_mul(times).is_some_and(|length| length <= BYTES_MAX);
                fits.then(|| (0..times).for_each(|_| into.push_str(text)))
            })
        }
        other => unreachable!("{other:?} is not a string function"),
    }
}

fn characters(text: &str) -> usize {
    if text.is_ascii() {
        text.len()
    } else {
        text.chars().count()
    }
}

/// `CONCAT` skips NULLs, while `||` yields NULL.
fn joined(function: &Function, operands: &[Operand], rows: usize) -> ArrayRef {
    let all: Vec<Texts<'_>> = operands.iter().map(Operand::texts).collect();
    let (separators, parts) = match function {
        Function::ConcatWith => (Some(all[0]), &all[1..]),
        _ => (None, &all[..]),
    };
    texts(rows, |row, into| {
        let separator = match separators {
            Some(separators) => separators.get(row)?,
            None => "",
        };
        let mut first = true;
        for part in parts {
            match part.get(row) {
                Some(part) => {
                    if !std::mem::take(&mut first) {
                        into.push_str(separator);
                    }
                    into.push_str(part);
                }
                None if *function == Function::Join => return None,
                None => {}
            }
        }
        Some(())
    })
}

fn changed(change: Change, text: &str, into: &mut String) -> Option<()> {
    let ascii = text.is_ascii();
    match change {
        Change::Reverse => into.extend(text.chars().rev()),
        Change::Lower | Change::Upper if ascii => {
            into.push_str(text);
            match change {
                Change::Lower => into.make_ascii_lowercase(),
                _ => into.make_ascii_uppercase(),
            }
        }
        Change::Lower => into.push_str(&text.to_lowercase()),
        Change::Capital => {
            let mut within = false;
            for character in text.chars() {
                match within {
                    true => into.extend(character.to_lowercase()),
                    false => into.extend(character.to_uppercase()),
                }
                within = character.is_alphanumeric();
            }
        }
        Change::Md5 => into.push_str(&hex(&md5::Md5::digest(text))),
        Change::Sha256 => into.push_str(&hex(&sha2::Sha256::digest(text))),
        Change::Upper => into.push_str(&text.to_uppercase()),
    }
    Some(())
}

/// Pads or truncates a string to exactly `length` characters.
fn padded(text: &str, length: i64, with: &str, left: bool, into: &mut String) -> Option<()> {
    let length = usize::try_from(length).ok().filter(|length| *length <= BYTES_MAX)?;
    let missing = length.saturating_sub(characters(text));
    if missing > 0 && with.is_empty() {
        return None;
    }
    let fill = with.chars().cycle().take(missing);
    match left {
        true => into.extend(fill.chain(text.chars().take(length))),
        false => into.extend(text.chars().take(length).chain(fill)),
    }
    Some(())
}

/// Returns the characters from `start` to `start + length`. `start` counts from 1 and may be smaller.
fn substring(text: &str, start: i64, length: i64) -> Option<&str> {
    if length < 0 {
        return None;
    }
    let end = start.saturating_add(length).max(1) - 1;
    let start = start.max(1) - 1;
    let byte = |character: i64| {
        let character = usize::try_from(character).unwrap_or(usize::MAX);
        if text.is_ascii() {
            return character.min(text.len());
        }
        text.char_indices().nth(character).map_or(text.len(), |(byte, _)| byte)
    };
    text.get(byte(start)..byte(end.max(start)))
}

fn replaced(text: &str, what: &str, by: &str, into: &mut String) -> Option<()> {
    if what.is_empty() {
        into.push_str(text);
        return Some(());
    }
    let mut rest = text;
    while let Some(at) = rest.find(what) {
        into.push_str(&rest[..at]);
        into.push_str(by);
        rest = &rest[at + what.len()..];
        if into.len() > BYTES_MAX {
            return None;
        }
    }
    into.push_str(rest);
    Some(())
}

fn matches_replaced(regex: &Regex, text: &str, by: &Replacement<'_>, into: &mut String) -> Option<()> {
    let groups = by.groups();
    let mut end = 0;
    for found in regex.captures_iter(text) {
        let whole = found.get(0)?;
        into.push_str(&text[end..whole.start()]);
        // No group is longer than the whole match.
        if into.len() + groups.saturating_mul(whole.len()) > BYTES_MAX {
            return None;
        }
        by.expand(&found, into);
        end = whole.end();
    }
    into.push_str(&text[end..]);
    Some(())
}

fn part<'a>(text: &'a str, separator: &str, number: i64, from_zero: bool) -> Option<&'a str> {
    let number = if from_zero { number.checked_add(1)? } else { number };
    let none = if from_zero { None } else { Some("") };
    if separator.is_empty() {
        return if number == 1 || (number == -1 && !from_zero) {
            Some(text)
        } else {
            none
        };
    }
    match usize::try_from(number) {
        Ok(0) => None,
        Ok(number) => text.split(separator).nth(number - 1).or(none),
        Err(_) if from_zero => None,
        Err(_) => {
            let back = usize::try_from(number.unsigned_abs()).ok()?;
            text.rsplit(separator).nth(back - 1).or(none)
        }
    }
}

fn trimmed<'a>(text: &'a str, characters: &str, ends: Ends) -> &'a str {
    let is = |character: char| characters.contains(character);
    let text = if ends.start { text.trim_start_matches(is) } else { text };
    if ends.end { text.trim_end_matches(is) } else { text }
}
