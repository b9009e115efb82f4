//! The removal of ZipMap from a model.
//!
//! By default, skl2onnx ends a classifier with a ZipMap node, which turns the tensor of probabilities into one map for
//! each row. Reading these maps takes longer than evaluating a random forest. So this module replaces the node with an
//! Identity, which outputs the tensor. It edits the Protobuf wire format, with the field numbers of `onnx.proto`.

use std::collections::HashSet;

use crate::encoding::varint;

const MODEL_GRAPH: u64 = 7;
const GRAPH_NODE: u64 = 1;
const GRAPH_OUTPUT: u64 = 12;
const GRAPH_VALUE_INFO: u64 = 13;
const NODE_INPUT: u64 = 1;
const NODE_OUTPUT: u64 = 2;
const NODE_OP_TYPE: u64 = 4;
const VALUE_NAME: u64 = 1;
const VALUE_TYPE: u64 = 2;
/// `TypeProto { tensor_type { elem_type: FLOAT } }`
const FLOAT_TENSOR: [u8; 4] = [0x0a, 2, 0x08, 1];

/// A field of a message.
struct Field<'a> {
    number: u64,
    /// Empty unless the field is length-delimited.
    payload: &'a [u8],
    encoded: &'a [u8],
}

/// Returns the model with tensors in place of ZipMap outputs. Returns `None` if it has none, or is malformed.
pub(super) fn remove(model: &[u8]) -> Option<Vec<u8>> {
    let mut edited = Vec::new();
    for field in fields(model)? {
        match field.number {
            MODEL_GRAPH => write(MODEL_GRAPH, &edit_graph(field.payload)?, &mut edited),
            _ => edited.extend(field.encoded),
        }
    }
    Some(edited).filter(|edited| edited != model)
}

fn edit_graph(graph: &[u8]) -> Option<Vec<u8>> {
    let graph = fields(graph)?;
    let nodes = graph.iter().filter(|field| field.number == GRAPH_NODE);
    let zipmaps = nodes.filter(|node| get(node.payload, NODE_OP_TYPE) == Some(b"ZipMap"));
    let outputs: Option<HashSet<&[u8]>> = zipmaps.map(|node| get(node.payload, NODE_OUTPUT)).collect();
    let outputs = outputs.filter(|outputs| !outputs.is_empty())?;
    let mut edited = Vec::new();
    for field in &graph {
        let name = match field.number {
            GRAPH_NODE => get(field.payload, NODE_OUTPUT),
            GRAPH_OUTPUT | GRAPH_VALUE_INFO => get(field.payload, VALUE_NAME),
            _ => None,
        };
        let Some(name) = name.filter(|name| outputs.contains(name)) else {
            edited.extend(field.encoded);
            continue;
        };
        let mut replacement = Vec::new();
        if field.number == GRAPH_NODE {
            write(NODE_INPUT, get(field.payload, NODE_INPUT)?, &mut replacement);
            write(NODE_OUTPUT, name, &mut replacement);
            write(NODE_OP_TYPE, b"Identity", &mut replacement);
        } else {
            write(VALUE_NAME, name, &mut replacement);
            write(VALUE_TYPE, &FLOAT_TENSOR, &mut replacement);
        }
        write(field.number, &replacement, &mut edited);
    }
    Some(edited)
}

fn get(message: &[u8], number: u64) -> Option<&[u8]> {
    let field = fields(message)?.into_iter().find(|field| field.number == number)?;
    Some(field.payload)
}

fn fields(mut message: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let start = message;
        let tag = varint::read(&mut message)?;
        let payload = match tag & 7 {
            0 => varint::read(&mut message).map(|_| &[][..])?,
            1 => message.split_off(..8).map(|_| &[][..])?,
            2 => varint::read(&mut message).and_then(|length| message.split_off(..usize::try_from(length).ok()?))?,
            5 => message.split_off(..4).map(|_| &[][..])?,
            _ => return None,
        };
        fields.push(Field {
            number: tag >> 3,
            payload,
            encoded: &start[..start.len() - message.len()],
        });
    }
    Some(fields)
}

/// Writes a length-delimited field.
fn write(number: u64, payload: &[u8], message: &mut Vec<u8>) {
    varint::write(number << 3 | 2, message);
    varint::write(payload.len() as u64, message);
    message.extend(payload);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MODEL: &[u8] = b"\x08\x08\x3a\x15\x0a\x0e\x0a\x01p\x12\x01m\x22\x06ZipMap\x62\x03\x0a\x01m";

    proptest! {
        #[test]
        fn a_damaged_model_is_left_alone_or_edited_to_a_valid_message(index in 0..MODEL.len(), byte: u8) {
            prop_assert!(remove(MODEL).is_some_and(|edited| remove(&edited).is_none()));
            let mut model = MODEL.to_vec();
            model[index] = byte;
            for model in [&model[..], &model[..index]] {
                prop_assert!(remove(model).is_none_or(|edited| fields(&edited).is_some()));
            }
        }
    }
}
