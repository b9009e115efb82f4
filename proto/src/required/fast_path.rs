//! The fast path of the required-field check, for complete messages in which each singular field occurs once.

use super::{MESSAGES, MessageRule};
use crate::wire_format::try_varint;

/// Returns true if a message certainly has all required fields. False is inconclusive: fields may be split or unusually
/// encoded.
pub(super) fn is_complete(rule: &'static MessageRule, bytes: &[u8], depth: u32) -> bool {
    if depth == 0 {
        return false;
    }
    let (mut rest, mut seen) = (bytes, 0u64);
    while !rest.is_empty() {
        let Some((number, payload)) = field(&mut rest) else {
            return false;
        };
        let Some(index) = rule.index_of(number) else { continue };
        let (field, bit) = (&rule.fields[index], 1 << index);
        if let Some(message) = field.message {
            let is_duplicate = seen & bit != 0 && !field.repeated;
            if is_duplicate || !payload.is_some_and(|payload| is_complete(&MESSAGES[message], payload, depth - 1)) {
                return false;
            }
        }
        seen |= bit;
    }
    rule.required & !seen == 0
}

/// Consumes the next field, and returns its number and any length-delimited payload. Returns `None` for a group or
/// malformed bytes.
#[inline]
fn field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, Option<&'a [u8]>)> {
    let key = u32::try_from(try_varint(bytes)?).ok()?;
    let number = key >> 3;
    let length = match key & 7 {
        0 => {
            try_varint(bytes)?;
            return Some((number, None)).filter(|_| number > 0);
        }
        1 => 8,
        2 => usize::try_from(try_varint(bytes)?).ok()?,
        5 => 4,
        _ => return None,
    };
    let (payload, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some((number, (key & 7 == 2).then_some(payload))).filter(|_| number > 0)
}
