//! The large responses of the operator API, as JSON and protobuf.
//!
//! The output is byte for byte the same as encoding the whole message at once.
//!
//! Each response is described as a tree of `Part`s, with the field numbers and names of `master.proto`, so that its
//! lists can be encoded chunk by chunk.

use std::sync::Arc;

use proffer_http::Encoding;
use proffer_master_core::view::{List, View};
use proffer_proto::compiled::Compiled;
use proffer_proto::json::{self, Form};
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::master::event::{self, Subscribed};
use proffer_proto::v1::master::response::{self, get_agents, get_executors, get_frameworks};
use proffer_proto::v1::master::{Event, Response};
use proffer_proto::v1::{AgentInfo, Task};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::plan::{EntryEncoder, ResponsePlan};

/// A part of a message.
enum Part {
    /// Small fields, already encoded.
    Fields { encoded: Vec<u8>, json: Vec<u8> },
    /// A repeated field: its number, its name, and its entries.
    List(u32, &'static str, List),
    /// A nested message.
    Message(u32, &'static str, Vec<Part>),
}

impl Part {
    /// Encodes the set fields of a message.
    fn of<M: Compiled>(message: &M) -> Self {
        let json = message.encoded_as_json();
        Part::Fields {
            encoded: message.encoded(),
            json: json[1..json.len() - 1].to_vec(),
        }
    }
}

fn tasks() -> Vec<Part> {
    vec![
        Part::List(2, "tasks", List::Tasks),
        Part::List(3, "completed_tasks", List::CompletedTasks),
        Part::List(5, "unreachable_tasks", List::UnreachableTasks),
    ]
}

fn executors() -> Vec<Part> {
    vec![Part::List(1, "executors", List::Executors)]
}

fn frameworks() -> Vec<Part> {
    vec![
        Part::List(1, "frameworks", List::Frameworks),
        Part::List(2, "completed_frameworks", List::CompletedFrameworks),
    ]
}

fn agents() -> Vec<Part> {
    vec![
        Part::List(1, "agents", List::Agents),
        Part::List(2, "recovered_agents", List::RecoveredAgents),
        Part::List(1000, "unreachable_agents", List::UnreachableAgents),
    ]
}

fn state() -> Vec<Part> {
    vec![
        Part::Message(1, "get_tasks", tasks()),
        Part::Message(2, "get_executors", executors()),
        Part::Message(3, "get_frameworks", frameworks()),
        Part::Message(4, "get_agents", agents()),
    ]
}

/// Returns the response type and its large field.
fn field(kind: Type) -> Option<(response::Type, Part)> {
    Some(match kind {
        Type::GetState => (response::Type::GetState, Part::Message(9, "get_state", state())),
        Type::GetAgents => (response::Type::GetAgents, Part::Message(10, "get_agents", agents())),
        Type::GetFrameworks => {
            let part = Part::Message(11, "get_frameworks", frameworks());
            (response::Type::GetFrameworks, part)
        }
        Type::GetExecutors => {
            let part = Part::Message(12, "get_executors", executors());
            (response::Type::GetExecutors, part)
        }
        Type::GetTasks => (response::Type::GetTasks, Part::Message(13, "get_tasks", tasks())),
        _ => return None,
    })
}

/// Returns true if the response to a call grows with the cluster.
pub fn is_streamed(kind: Type) -> bool {
    field(kind).is_some()
}

/// Plans the response to a call for which [`is_streamed`] is true. The plan is empty for other calls.
pub(super) fn response(view: &View, kind: Type, encoding: Encoding) -> ResponsePlan {
    let Some((number, part)) = field(kind) else {
        return ResponsePlan::default();
    };
    let mut parts = vec![
        Part::of(&Response {
            r#type: Some(number as i32),
            ..Response::default()
        }),
        part,
    ];
    if let Some(incomplete) = view.incomplete(kind) {
        parts.push(Part::of(&Response {
            incomplete: Some(incomplete),
            ..Response::default()
        }));
    }
    write(view, parts, encoding)
}

/// Plans the SUBSCRIBED event of an operator's stream.
pub fn subscribed(view: &View, encoding: Encoding) -> ResponsePlan {
    let subscription = Subscribed {
        heartbeat_interval_seconds: Some(view.heartbeat_interval().as_secs_f64()),
        ..Subscribed::default()
    };
    let parts = vec![
        Part::of(&Event {
            r#type: Some(event::Type::Subscribed as i32),
            ..Event::default()
        }),
        Part::Message(
            2,
            "subscribed",
            vec![Part::Message(1, "get_state", state()), Part::of(&subscription)],
        ),
    ];
    write(view, parts, encoding)
}

fn write(view: &View, parts: Vec<Part>, encoding: Encoding) -> ResponsePlan {
    match encoding {
        Encoding::Json => {
            let mut plan = ResponsePlan::default();
            as_json(view, parts, &mut plan);
            plan
        }
        Encoding::Protobuf => {
            let (mut plan, length) = as_protobuf(view, parts);
            plan.length = Some(length);
            plan
        }
    }
}

fn as_json(view: &View, parts: Vec<Part>, plan: &mut ResponsePlan) {
    let mut separator: &[u8] = b"{";
    for part in parts {
        match part {
            Part::Fields { json, .. } if json.is_empty() => continue,
            Part::Fields { json, .. } => {
                plan.text(separator);
                plan.text(&json);
            }
            Part::List(_, name, list) => {
                let entries = view.entries(list);
                if entries.is_empty() {
                    continue;
                }
                plan.text(separator);
                plan.text(format!("\"{name}\":[").as_bytes());
                plan.list(&entries, ",", &json_of(list));
                plan.text(b"]");
            }
            Part::Message(_, name, parts) => {
                plan.text(separator);
                plan.text(format!("\"{name}\":").as_bytes());
                as_json(view, parts, plan);
            }
        }
        separator = b",";
    }
    if separator == b"{" {
        plan.text(separator);
    }
    plan.text(b"}");
}

/// Returns the JSON encoder for a list's entries.
fn json_of(list: List) -> EntryEncoder {
    let form = match list {
        List::Tasks | List::CompletedTasks | List::UnreachableTasks => Form::of::<Task>(),
        List::Executors => Form::of::<get_executors::Executor>(),
        List::Frameworks | List::CompletedFrameworks => Form::of::<get_frameworks::Framework>(),
        List::Agents | List::UnreachableAgents => Form::of::<get_agents::Agent>(),
        List::RecoveredAgents => Form::of::<AgentInfo>(),
    };
    Arc::new(move |view, entries, out| {
        let (encoded, ranges) = view.write_all(entries);
        let messages: Vec<&[u8]> = ranges.into_iter().map(|range| &encoded[range]).collect();
        out.reserve(encoded.len() * json::GROWTH);
        form.write_all(&messages, out);
    })
}

/// Plans a protobuf message and computes its length. Task lengths are known in advance, so tasks are encoded lazily;
/// other lists are encoded now.
fn as_protobuf(view: &View, parts: Vec<Part>) -> (ResponsePlan, usize) {
    let mut plan = ResponsePlan::default();
    let mut length = 0;
    for part in parts {
        match part {
            Part::Fields { encoded, .. } => {
                length += encoded.len();
                plan.text(&encoded);
            }
            Part::List(number, _, list) => {
                let entries = view.entries(list);
                let lengths = entries.iter().map(|entry| view.length(*entry));
                let known_length: Option<usize> = lengths
                    .map(|length| length.map(|length| key_len(number) + encoded_len_varint(length as u64) + length))
                    .sum();
                if let Some(known_length) = known_length {
                    let write: EntryEncoder = Arc::new(move |view, entries, out| {
                        let (encoded, ranges) = view.write_all(entries);
                        for range in ranges {
                            write_field_header(number, range.len(), out);
                            out.extend_from_slice(&encoded[range]);
                        }
                    });
                    plan.list(&entries, "", &write);
                    length += known_length;
                    continue;
                }
                let (mut encoded_list, mut encoded_entry) = (Vec::new(), Vec::new());
                for entry in entries {
                    encoded_entry.clear();
                    view.write(entry, &mut encoded_entry);
                    write_field_header(number, encoded_entry.len(), &mut encoded_list);
                    encoded_list.extend_from_slice(&encoded_entry);
                }
                length += encoded_list.len();
                plan.text(&encoded_list);
            }
            Part::Message(number, _, parts) => {
                let (inner, inner_length) = as_protobuf(view, parts);
                let mut field_header = Vec::new();
                write_field_header(number, inner_length, &mut field_header);
                length += field_header.len() + inner_length;
                plan.text(&field_header);
                plan.append(inner);
            }
        }
    }
    (plan, length)
}

/// Writes the tag and the length of a nested message.
fn write_field_header(number: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}
