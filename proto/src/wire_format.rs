//! A scanner of the protobuf wire format, for checks of untrusted bytes before they are decoded.

use crate::Rejection;

/// How deep messages may be nested; prost has the same limit.
pub const DEPTH_MAX: u32 = 100;

pub(crate) fn malformed(problem: &str) -> Rejection {
    Rejection::new(
        "",
        format!("is malformed: {problem}"),
        "the protobuf encoding of its type",
    )
}

/// Counts the top-level occurrences of a field in well-formed bytes.
pub(crate) fn occurrences(mut bytes: &[u8], number: u32) -> usize {
    let mut count = 0;
    while let (false, Ok((found, _))) = (bytes.is_empty(), next_field(&mut bytes)) {
        count += usize::from(found == number);
    }
    count
}

/// Consumes one field, and returns its number and, if it is length-delimited, its payload.
#[inline]
pub(crate) fn next_field<'a>(bytes: &mut &'a [u8]) -> Result<(u32, Option<&'a [u8]>), Rejection> {
    let (number, wire_type) = read_tag(bytes)?;
    let payload = match wire_type {
        3 => {
            skip_group(bytes, number)?;
            None
        }
        4 => {
            return Err(malformed(&format!(
                "field {number} ends a group that was never started"
            )));
        }
        wire_type => read_value(bytes, number, wire_type)?,
    };
    Ok((number, payload))
}

fn read_tag(bytes: &mut &[u8]) -> Result<(u32, u8), Rejection> {
    let tag = varint(bytes)?;
    let number = u32::try_from(tag >> 3).unwrap_or(0);
    if number == 0 || number >= 1 << 29 {
        return Err(malformed(&format!("{} is not a valid field number", tag >> 3)));
    }
    Ok((number, (tag & 7) as u8))
}

/// Consumes a value of any wire type but a group.
fn read_value<'a>(bytes: &mut &'a [u8], number: u32, wire_type: u8) -> Result<Option<&'a [u8]>, Rejection> {
    match wire_type {
        0 => varint(bytes).map(|_| None),
        1 => take(bytes, 8, number).map(|_| None),
        2 => {
            let length = varint(bytes)?;
            take(bytes, length, number).map(Some)
        }
        5 => take(bytes, 4, number).map(|_| None),
        other => Err(malformed(&format!("field {number} has wire type {other}"))),
    }
}

/// Skips to the end of a group; the open groups are kept in a list, not on the call stack.
fn skip_group(bytes: &mut &[u8], number: u32) -> Result<(), Rejection> {
    let mut open = vec![number];
    while let Some(&innermost) = open.last() {
        match read_tag(bytes)? {
            (inner, 3) if open.len() < DEPTH_MAX as usize => open.push(inner),
            (inner, 3) => {
                return Err(malformed(&format!(
                    "group {inner} is nested more than {DEPTH_MAX} deep"
                )));
            }
            (closed, 4) if closed == innermost => {
                open.pop();
            }
            (closed, 4) => {
                return Err(malformed(&format!(
                    "group {innermost} is closed by the end tag of group {closed}"
                )));
            }
            (inner, wire_type) => {
                read_value(bytes, inner, wire_type)?;
            }
        }
    }
    Ok(())
}

fn take<'a>(bytes: &mut &'a [u8], length: u64, number: u32) -> Result<&'a [u8], Rejection> {
    let available = bytes.len();
    let length = usize::try_from(length).ok().filter(|length| *length <= available);
    let Some(length) = length else {
        return Err(malformed(&format!(
            "field {number} is longer than the {available} bytes left"
        )));
    };
    let (taken, rest) = bytes.split_at(length);
    *bytes = rest;
    Ok(taken)
}

fn varint(bytes: &mut &[u8]) -> Result<u64, Rejection> {
    try_varint(bytes).ok_or_else(|| malformed("a varint is truncated or longer than ten bytes"))
}

/// Consumes a varint. Returns `None` if it is truncated or longer than ten bytes.
#[inline]
pub(crate) fn try_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0u64;
    for (index, &byte) in bytes.iter().enumerate().take(10) {
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            *bytes = &bytes[index + 1..];
            return Some(value);
        }
    }
    None
}
