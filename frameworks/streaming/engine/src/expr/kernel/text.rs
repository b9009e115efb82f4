//! String kernels. Positions and lengths count characters. A result longer than [`BYTES_MAX`] is NULL.

use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, BooleanArray, Int32Array};
use md5::Digest;
use regex::Regex;

use super::{Operand, StringOperand};
use crate::encoding::json_path::{self, Accept};
use crate::encoding::text::hex;
use crate::expr::function::{Change, Function, TrimSides};
use crate::expr::legacy;
use crate::expr::replacement::Replacement;

/// Limit on the length of one result.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Limit on the total length of a column, which stays below the range of its 32-bit offsets.
const COLUMN_BYTES_MAX: usize = 1 << 30;

/// Builds a string column. `value_at` appends the value of a row, or returns `None` for NULL.
pub(super) fn texts(rows: usize, mut value_at: impl FnMut(usize, &mut String) -> Option<()>) -> ArrayRef {
    let mut builder = StringBuilder::with_capacity(rows, rows * 16);
    let (mut text, mut total_bytes) = (String::new(), 0);
    for row in 0..rows {
        text.clear();
        match value_at(row, &mut text) {
            Some(()) if text.len() <= BYTES_MAX && total_bytes + text.len() <= COLUMN_BYTES_MAX => {
                total_bytes += text.len();
                builder.append_value(&text);
            }
            _ => builder.append_null(),
        }
    }
    Arc::new(builder.finish())
}

pub(super) fn booleans(rows: usize, value_at: impl Fn(usize) -> Option<bool>) -> ArrayRef {
    Arc::new((0..rows).map(value_at).collect::<BooleanArray>())
}

fn integers(rows: usize, value_at: impl Fn(usize) -> Option<usize>) -> ArrayRef {
    let count = |row| value_at(row).and_then(|count| i32::try_from(count).ok());
    Arc::new((0..rows).map(count).collect::<Int32Array>())
}

pub(super) fn call(function: &Function, operands: &[Operand], rows: usize) -> ArrayRef {
    let first = operands[0].texts();
    let text = |index: usize| operands[index].texts();
    let pair = |row: usize| Some((first.get(row)?, text(1).get(row)?));
    match function {
        Function::Join | Function::Concat | Function::ConcatWith => concat(function, operands, rows),
        Function::Change(change) => texts(rows, |row, out| {
            first.get(row).map(|text| transform(*change, text, out))
        }),
        Function::Length => integers(rows, |row| Some(characters(first.get(row)?))),
        Function::Bytes => integers(rows, |row| Some(first.get(row)?.len())),
        Function::Position => integers(rows, |row| {
            let (part, text) = pair(row)?;
            Some(text.find(part).map_or(0, |at| characters(&text[..at]) + 1))
        }),
        Function::StartsWith => booleans(rows, |row| pair(row).map(|(text, start)| text.starts_with(start))),
        Function::EndsWith => booleans(rows, |row| pair(row).map(|(text, end)| text.ends_with(end))),
        Function::Contains => booleans(rows, |row| pair(row).map(|(text, part)| text.contains(part))),
        Function::Matches(matcher) => booleans(rows, |row| first.get(row).map(|text| matcher.matches(text))),
        Function::Substring => {
            let start = operands[1].values::<Int64Type>();
            let length = operands.get(2).map(Operand::values::<Int64Type>);
            texts(rows, |row, out| {
                let (text, start) = (first.get(row)?, start.get(row)?);
                out.push_str(match &length {
                    Some(length) => substring(text, start, length.get(row)?)?,
                    None if legacy::is_active() => substring(text, start, i64::MAX)?,
                    None => substring(text, start.max(1), i64::MAX)?,
                });
                Some(())
            })
        }
        // LEFT if `left` is true, and otherwise RIGHT. A negative count is the number of characters to omit.
        Function::Left(left) => {
            let count = operands[1].values::<Int64Type>();
            texts(rows, |row, out| {
                let text = first.get(row)?;
                let count = match count.get(row)? {
                    count @ 0.. => count,
                    _ if legacy::is_active() => 0,
                    omitted => (characters(text) as i64 + omitted).max(0),
                };
                let skipped = if *left {
                    0
                } else {
                    (characters(text) as i64 - count).max(0)
                };
                out.push_str(substring(text, skipped + 1, count)?);
                Some(())
            })
        }
        Function::Replace => texts(rows, |row, out| {
            let (text, pattern, replacement) = (first.get(row)?, text(1).get(row)?, text(2).get(row)?);
            replace_all(text, pattern, replacement, out)
        }),
        Function::Split { from_zero } => {
            let number = operands[2].values::<Int64Type>();
            texts(rows, |row, out| {
                let (text, separator) = pair(row)?;
                out.push_str(split_part(text, separator, number.get(row)?, *from_zero)?);
                Some(())
            })
        }
        Function::Trim(ends) => texts(rows, |row, out| {
            let trim_characters = operands.get(1).map_or(Some(" "), |set| set.texts().get(row))?;
            out.push_str(trim(first.get(row)?, trim_characters, *ends));
            Some(())
        }),
        Function::Extract(matcher, group) => texts(rows, |row, out| {
            let found = matcher.as_regex()?.captures(first.get(row)?)?;
            out.push_str(found.get(*group)?.as_str());
            Some(())
        }),
        Function::ReplaceMatches(matcher) => {
            let replacement = text(1);
            let regex = matcher.as_regex();
            // A constant replacement is parsed once.
            let constant = replacement.is_scalar.then(|| replacement.get(0)).flatten().zip(regex);
            let constant = constant.map(|(replacement, regex)| Replacement::new(replacement, regex));
            texts(rows, |row, out| match &constant {
                Some(constant) => replace_matches(regex?, first.get(row)?, constant, out),
                None => {
                    let replacement = Replacement::new(replacement.get(row)?, regex?);
                    replace_matches(regex?, first.get(row)?, &replacement, out)
                }
            })
        }
        Function::Json { steps, whole } => texts(rows, |row, out| {
            let wanted = if *whole { Accept::Container } else { Accept::Scalar };
            json_path::json_value(first.get(row)?, steps, wanted, out)
        }),
        Function::Pad(left) => {
            let length = operands[1].values::<Int64Type>();
            let padding = operands.get(2).map(Operand::texts);
            texts(rows, |row, out| {
                let padding = padding.map_or(Some(" "), |padding| padding.get(row))?;
                pad(first.get(row)?, length.get(row)?, padding, *left, out)
            })
        }
        Function::Repeat => {
            let times = operands[1].values::<Int64Type>();
            texts(rows, |row, out| {
                let (text, times) = (first.get(row)?, usize::try_from(times.get(row)?).unwrap_or(0));
                let fits = text.len().checked_mul(times).is_some_and(|length| length <= BYTES_MAX);
                fits.then(|| out.push_str(&text.repeat(times)))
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
fn concat(function: &Function, operands: &[Operand], rows: usize) -> ArrayRef {
    let columns: Vec<StringOperand<'_>> = operands.iter().map(Operand::texts).collect();
    let (separators, parts) = match function {
        Function::ConcatWith => (Some(columns[0]), &columns[1..]),
        _ => (None, &columns[..]),
    };
    texts(rows, |row, out| {
        let separator = separators.map_or(Some(""), |separators| separators.get(row))?;
        let mut first = true;
        for part in parts {
            match part.get(row) {
                Some(part) => {
                    if !std::mem::take(&mut first) {
                        out.push_str(separator);
                    }
                    out.push_str(part);
                }
                None if *function == Function::Join => return None,
                None => {}
            }
        }
        Some(())
    })
}

fn transform(change: Change, text: &str, out: &mut String) {
    let ascii = text.is_ascii();
    match change {
        Change::Reverse => out.extend(text.chars().rev()),
        Change::Lower | Change::Upper if ascii => {
            out.push_str(text);
            match change {
                Change::Lower => out.make_ascii_lowercase(),
                _ => out.make_ascii_uppercase(),
            }
        }
        Change::Lower => out.push_str(&text.to_lowercase()),
        Change::Capital => {
            let mut in_word = false;
            for character in text.chars() {
                match in_word {
                    true => out.extend(character.to_lowercase()),
                    false => out.extend(character.to_uppercase()),
                }
                in_word = character.is_alphanumeric();
            }
        }
        Change::Md5 => out.push_str(&hex(&md5::Md5::digest(text))),
        Change::Sha256 => out.push_str(&hex(&sha2::Sha256::digest(text))),
        Change::Upper => out.push_str(&text.to_uppercase()),
    }
}

/// Pads or truncates a string to exactly `length` characters.
fn pad(text: &str, length: i64, padding: &str, left: bool, out: &mut String) -> Option<()> {
    let length = usize::try_from(length).ok().filter(|length| *length <= BYTES_MAX)?;
    let missing = length.saturating_sub(characters(text));
    if missing > 0 && padding.is_empty() {
        return None;
    }
    let fill = padding.chars().cycle().take(missing);
    match left {
        true => out.extend(fill.chain(text.chars().take(length))),
        false => out.extend(text.chars().take(length).chain(fill)),
    }
    Some(())
}

/// Returns the characters from `start` to `start + length`. `start` counts from 1, but may be zero or negative.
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

fn replace_all(text: &str, pattern: &str, replacement: &str, out: &mut String) -> Option<()> {
    if pattern.is_empty() {
        out.push_str(text);
        return Some(());
    }
    let mut rest = text;
    while let Some(at) = rest.find(pattern) {
        out.push_str(&rest[..at]);
        out.push_str(replacement);
        rest = &rest[at + pattern.len()..];
        if out.len() > BYTES_MAX {
            return None;
        }
    }
    out.push_str(rest);
    Some(())
}

fn replace_matches(regex: &Regex, text: &str, replacement: &Replacement<'_>, out: &mut String) -> Option<()> {
    let groups = replacement.groups();
    let mut end = 0;
    for found in regex.captures_iter(text) {
        let whole = found.get(0)?;
        out.push_str(&text[end..whole.start()]);
        // No group is longer than the whole match.
        if out.len() + groups.saturating_mul(whole.len()) > BYTES_MAX {
            return None;
        }
        replacement.expand(&found, out);
        end = whole.end();
    }
    out.push_str(&text[end..]);
    Some(())
}

/// Evaluates SPLIT_PART or, with `from_zero`, SPLIT_INDEX. SPLIT_PART counts a negative `number` from the end.
fn split_part<'a>(text: &'a str, separator: &str, number: i64, from_zero: bool) -> Option<&'a str> {
    let number = if from_zero { number.checked_add(1)? } else { number };
    let missing = if from_zero { None } else { Some("") };
    if separator.is_empty() && (number != 0 || legacy::is_active()) {
        return if number == 1 || (number == -1 && !from_zero) {
            Some(text)
        } else {
            missing
        };
    }
    match usize::try_from(number) {
        Ok(0) => None,
        Ok(number) => text.split(separator).nth(number - 1).or(missing),
        Err(_) if from_zero => None,
        Err(_) => {
            let from_end = usize::try_from(number.unsigned_abs()).ok()?;
            if legacy::is_active() {
                return text.rsplit(separator).nth(from_end - 1).or(missing);
            }
            // Separators that overlap are found from the left.
            let index = text.split(separator).count().checked_sub(from_end);
            index.and_then(|index| text.split(separator).nth(index)).or(missing)
        }
    }
}

fn trim<'a>(text: &'a str, characters: &str, ends: TrimSides) -> &'a str {
    let is_trimmed = |character: char| characters.contains(character);
    let text = if ends.start {
        text.trim_start_matches(is_trimmed)
    } else {
        text
    };
    if ends.end {
        text.trim_end_matches(is_trimmed)
    } else {
        text
    }
}
