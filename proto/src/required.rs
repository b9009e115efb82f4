//! Validation of proto2 required fields, which prost skips: it decodes a missing field as empty.
//!
//! The check scans the wire format without decoding, guided by a generated table of the fields that are required or
//! contain required fields. A singular message field may occur several times on the wire, and is then checked as the
//! merge of its occurrences. A fast path ([`fast_path`]) handles the usual case: a complete message in which each
//! singular field occurs once.

mod fast_path;

use bytes::Bytes;
use prost::{DecodeError, Message, Name};

pub use crate::wire_format::DEPTH_MAX;
use crate::wire_format::{malformed, next_field, occurrences};
use crate::{Rejection, expansion};

/// The required-field rules of one message type.
pub(crate) struct MessageRule {
    pub(crate) name: &'static str,
    pub(crate) fields: &'static [FieldRule],
    /// A bit mask over `fields`, in which the bits of the required fields are set.
    pub(crate) required: u64,
    /// For each low field number, its index in `fields` plus one, or 0 if it needs no check.
    pub(crate) index_by_number: [u8; DIRECT_NUMBERS],
}

/// Fields with a number below this limit, which most have, are looked up in an array instead of by a search.
const DIRECT_NUMBERS: usize = 32;

impl MessageRule {
    const fn new(name: &'static str, fields: &'static [FieldRule]) -> MessageRule {
        let (mut required, mut index_by_number) = (0, [0; DIRECT_NUMBERS]);
        let mut index = 0;
        while index < fields.len() {
            let field = &fields[index];
            required |= (field.required as u64) << index;
            index += 1;
            if (field.number as usize) < DIRECT_NUMBERS {
                index_by_number[field.number as usize] = index as u8;
            }
        }
        MessageRule {
            name,
            fields,
            required,
            index_by_number,
        }
    }

    #[inline]
    fn index_of(&self, number: u32) -> Option<usize> {
        match self.index_by_number.get(number as usize) {
            Some(index_of) => usize::from(*index_of).checked_sub(1),
            None => self.fields.iter().position(|field| field.number == number),
        }
    }
}

/// A field that is required or contains required fields.
pub(crate) struct FieldRule {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
    pub(crate) required: bool,
    pub(crate) repeated: bool,
    /// Index of the rule of its message type, if that has required fields.
    pub(crate) message: Option<usize>,
}

// Sorted by name.
include!("generated/required_table.rs");

/// The required fields of one message type.
#[derive(Clone, Copy)]
pub struct Required(&'static MessageRule);

impl std::fmt::Debug for Required {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Required").field(&self.0.name).finish()
    }
}

impl Required {
    /// Looks up a message by its full name, such as `mesos.v1.scheduler.Call`; `None` if it is not from this crate.
    pub fn named(full_name: &str) -> Option<Self> {
        let index = MESSAGES.binary_search_by(|rule| rule.name.cmp(full_name)).ok()?;
        Some(Self(&MESSAGES[index]))
    }

    /// The rule of a generated message type.
    pub fn of<T: Name>() -> Option<Self> {
        Self::named(&T::full_name())
    }

    /// Checks an encoded message.
    ///
    /// # Errors
    /// A required field is missing (the error has the path of the first), or the bytes are malformed or nested too
    /// deeply.
    pub fn check(self, bytes: &[u8]) -> Result<(), Rejection> {
        if fast_path::is_complete(self.0, bytes, DEPTH_MAX) {
            return Ok(());
        }
        let mut checker = Checker {
            parts: vec![(0, bytes)],
        };
        checker.message(self.0, 0, 1, DEPTH_MAX)
    }
}

/// Checks a message's required fields and decodes it.
///
/// # Errors
/// A missing required field, malformed bytes, or a request that is too large ([`expansion::check`]).
pub fn decode<T: Message + Default + Name>(bytes: impl Into<Bytes>) -> Result<T, Rejection> {
    checked(Required::of::<T>(), &bytes.into(), |bytes| T::decode(bytes))
}

/// Checks a message, and decodes it with `decode`.
pub(crate) fn checked<T: Name>(
    required: Option<Required>,
    bytes: &[u8],
    decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
) -> Result<T, Rejection> {
    expansion::check::<T>(bytes)?;
    if let Some(required) = required {
        required.check(bytes)?;
    }
    decode(bytes).map_err(|error| {
        let accepted = format!("an encoded {}", T::full_name());
        Rejection::new("", format!("is malformed: {error}"), accepted)
    })
}

/// A stack of the occurrences of message fields that are being checked, shared by all levels to avoid allocations.
struct Checker<'a> {
    /// Each occurrence's field index and bytes.
    parts: Vec<(usize, &'a [u8])>,
}

impl<'a> Checker<'a> {
    /// Checks the message whose encoding is spread over `parts[first..last]`, at the top of the stack.
    fn message(&mut self, rule: &'static MessageRule, first: usize, last: usize, depth: u32) -> Result<(), Rejection> {
        if depth == 0 {
            return Err(malformed(&format!("it is nested more than {DEPTH_MAX} deep")));
        }
        let base = self.parts.len();
        let mut seen = 0u64;
        for part in first..last {
            let encoded = self.parts[part].1;
            let mut rest = encoded;
            while !rest.is_empty() {
                let before = encoded.len() - rest.len();
                let (number, payload) = next_field(&mut rest)?;
                let Some(index) = rule.index_of(number) else {
                    continue;
                };
                seen |= 1 << index;
                let field = &rule.fields[index];
                let (Some(message), Some(payload)) = (field.message, payload) else {
                    continue;
                };
                let top = self.parts.len();
                self.parts.push((index, payload));
                if field.repeated {
                    self.message(&MESSAGES[message], top, top + 1, depth - 1)
                        .map_err(|rejection| {
                            let earlier: usize = self.parts[first..part]
                                .iter()
                                .map(|(_, bytes)| occurrences(bytes, number))
                                .sum();
                            let position = earlier + occurrences(&encoded[..before], number);
                            rejection.within(format_args!("{}[{position}]", field.name))
                        })?;
                    self.parts.truncate(top);
                }
            }
        }
        for (index, field) in rule.fields.iter().enumerate() {
            if field.required && seen & (1 << index) == 0 {
                return Err(Rejection::missing(field.name));
            }
        }
        self.check_merged(rule, base, depth)
    }

    /// Checks the singular message fields whose occurrences were put on the stack from `base` on, and removes them.
    fn check_merged(&mut self, rule: &'static MessageRule, base: usize, depth: u32) -> Result<(), Rejection> {
        let end = self.parts.len();
        if end - base > 1 {
            self.parts[base..].sort_by_key(|(index, _)| *index);
        }
        let mut first = base;
        while first < end {
            let index = self.parts[first].0;
            let mut last = first + 1;
            while last < end && self.parts[last].0 == index {
                last += 1;
            }
            let field = &rule.fields[index];
            let message = field.message.expect("only message fields are put on the stack");
            self.message(&MESSAGES[message], first, last, depth - 1)
                .map_err(|rejection| rejection.within(field.name))?;
            first = last;
        }
        self.parts.truncate(base);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;

    use super::*;
    use crate::v1::scheduler::{Call, call};
    use crate::v1::{ContainerId, FrameworkInfo, Offer, Resource, TaskInfo, offer, value};

    fn check<T: Name>(bytes: &[u8]) -> Result<(), String> {
        let required = Required::of::<T>().expect("a message of this crate");
        required.check(bytes).map_err(|rejection| rejection.field)
    }

    fn missing(field: &str) -> Result<(), String> {
        Err(field.to_owned())
    }

    /// A call whose first task lacks the amount of its second resource.
    fn incomplete_call() -> Vec<u8> {
        // Resource { name: "cpus", type: SCALAR, scalar: {} }
        let resource = [&[0x0a, 4][..], b"cpus", &[0x10, 0, 0x1a, 0]].concat();
        let complete = Resource {
            name: "mem".into(),
            ..Default::default()
        };
        let task = TaskInfo {
            resources: vec![complete],
            ..Default::default()
        };
        let mut task = task.encode_to_vec();
        task.extend([0x22, resource.len() as u8]);
        task.extend(resource);
        let launch = [&[0x0a, task.len() as u8][..], &task].concat();
        let operation = [&[0x08, 1, 0x12, launch.len() as u8][..], &launch].concat();
        let accept = [&[0x12, operation.len() as u8][..], &operation].concat();
        [&[0x10, 3, 0x22, accept.len() as u8][..], &accept].concat()
    }

    #[test]
    fn a_missing_field_is_named_by_its_path() {
        let path = "accept.operations[0].launch.task_infos[0].resources[1].scalar.value";
        assert_eq!(check::<Call>(&incomplete_call()), missing(path));
        assert_eq!(decode::<Call>(incomplete_call()).unwrap_err().field, path);
        assert_eq!(check::<FrameworkInfo>(&[]), missing("user"));
        assert_eq!(check::<FrameworkInfo>(&[0x0a, 0]), missing("name"));
        assert_eq!(check::<FrameworkInfo>(&[0x0a, 0, 0x12, 0]), Ok(()));
    }

    #[test]
    fn a_message_given_in_pieces_is_checked_as_their_merge() {
        // subscribe { framework_info { user: "" } } and subscribe { framework_info { name: "" } }.
        let halves = [0x1a, 4, 0x0a, 2, 0x0a, 0, 0x1a, 4, 0x0a, 2, 0x12, 0];
        assert_eq!(check::<Call>(&halves), Ok(()));
        assert_eq!(check::<Call>(&halves[..6]), missing("subscribe.framework_info.name"));
        assert_eq!(check::<Call>(&halves[6..]), missing("subscribe.framework_info.user"));
    }

    #[test]
    fn what_is_malformed_is_an_error() {
        for bytes in [
            &[0x0a][..],
            &[0x0a, 5, 1],
            &[0x80; 11],
            &[0x00, 0x00],
            &[0x0c],
            &[0x0b],
            &[0x0b, 0x14],
            &[0x0e],
            &[0x0f],
        ] {
            let rejection = Required::of::<Call>().unwrap().check(bytes).unwrap_err();
            assert!(rejection.problem.starts_with("is malformed"), "{rejection}");
        }
        // An unknown group within a group, and a fixed-width field, are skipped.
        assert_eq!(
            check::<Call>(&[0x5b, 0x63, 0x08, 1, 0x64, 0x5c, 0x7d, 1, 2, 3, 4]),
            Ok(())
        );
        assert_eq!(decode::<Call>(vec![0x10, 0xff]).unwrap_err().field, "");
    }

    /// The fast path accepts only complete messages, and accepts those without repeated singular fields.
    #[test]
    fn what_is_plainly_complete_is_complete() {
        let is_plain = |bytes: &[u8]| fast_path::is_complete(Required::of::<Call>().unwrap().0, bytes, DEPTH_MAX);
        let encoded = [0x1a, 8, 0x0a, 6, 0x0a, 1, b'u', 0x12, 1, b'n'];
        assert!(is_plain(&encoded) && is_plain(&[]));
        assert!(!is_plain(&incomplete_call()));
        for end in 1..encoded.len() {
            assert!(!is_plain(&encoded[..end]), "{end} bytes");
        }
        // A repeated message, and a message's field number on a varint, need the full check.
        assert!(!is_plain(&[encoded, encoded].concat()) && !is_plain(&[0x18, 1]));
        assert_eq!(check::<Call>(&[encoded, encoded].concat()), Ok(()));
    }

    #[test]
    fn depth_is_bounded() {
        let nested = |depth: usize| {
            let mut id = ContainerId::from("c").encode_to_vec();
            for _ in 1..depth {
                let mut outer = ContainerId::from("c").encode_to_vec();
                outer.push(0x12);
                prost::encoding::encode_varint(id.len() as u64, &mut outer);
                outer.extend(id);
                id = outer;
            }
            id
        };
        assert_eq!(check::<ContainerId>(&nested(100)), Ok(()));
        assert!(check::<ContainerId>(&nested(101)).is_err());
        assert!(
            check::<ContainerId>(&[0x1b; 5000]).is_err(),
            "open groups are bounded too"
        );
    }

    #[test]
    fn every_message_has_a_rule_and_the_table_is_sorted() {
        assert!(MESSAGES.is_sorted_by_key(|rule| rule.name));
        assert!(Required::of::<Call>().is_some());
        assert!(Required::of::<call::Accept>().is_some());
        assert!(Required::of::<offer::operation::Launch>().is_some());
        assert!(Required::named("mesos.v1.Nothing").is_none());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_no_harm(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let complete = check::<Call>(&bytes).is_ok();
            let rule = Required::of::<Call>().unwrap().0;
            let mut checker = Checker { parts: vec![(0, &bytes)] };
            prop_assert_eq!(checker.message(rule, 0, 1, DEPTH_MAX).is_ok(), complete);
        }

        #[test]
        fn damaged_messages_do_no_harm(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
            let mut bytes = incomplete_call();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            let _ = decode::<Call>(bytes);
        }
    }

    /// Prints what the check costs on an event with 1,000 offers; run by hand with `--release -- --ignored --nocapture`.
    #[test]
    #[ignore = "run by .ci/run measure"]
    #[allow(clippy::print_stdout)]
    fn cost_of_the_check() {
        use crate::v1::scheduler::{Event, event};
        let resource = |name: &str| Resource {
            name: name.into(),
            scalar: Some(value::Scalar { value: 4.0 }),
            ..Default::default()
        };
        let offer = Offer {
            hostname: "agent-17.example.org".into(),
            resources: ["cpus", "mem", "disk", "gpus"].map(resource).into(),
            ..Default::default()
        };
        let event = Event {
            offers: Some(event::Offers {
                offers: vec![offer; 1000],
            }),
            ..Default::default()
        };
        let bytes = Bytes::from(event.encode_to_vec());
        let required = Required::of::<Event>().unwrap();
        let mut checked = Vec::new();
        let mut decoded = Vec::new();
        for _ in 0..200 {
            let start = std::time::Instant::now();
            required.check(&bytes).unwrap();
            checked.push(start.elapsed());
            let start = std::time::Instant::now();
            std::hint::black_box(Event::decode(bytes.clone()).unwrap());
            decoded.push(start.elapsed());
        }
        checked.sort();
        decoded.sort();
        println!(
            "{} bytes: check {:?}, decode {:?} (medians)",
            bytes.len(),
            checked[100],
            decoded[100]
        );
    }
}
