//! Compilation of Protobuf schemas, and the *message indexes* of the Confluent wire format, with which each record
//! selects one message type of its schema.

use std::cell::Cell;
use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};

use prost_reflect::{Cardinality, FileDescriptor, Kind, MessageDescriptor};
use protox::file::{File, FileResolver, GoogleFileResolver};
use protox::{Compiler, Error};

use super::well_known;
use crate::encoding::text;
use crate::format::DecodeError;
use crate::format::avro::read_long;
use crate::format::binary::read_schema_file;

/// The name under which the main schema is compiled.
const MAIN: &str = "<schema>";
/// The compiler recurses for each nested block and each import, so both are limited.
const NESTING_MAX: usize = 32;
const FILES_MAX: usize = 128;

/// Compiles a schema. Its imports are among `references`, built in, or files in `directory`.
pub(in crate::format) fn compile(
    text: &str,
    references: &[(String, String)],
    directory: Option<&Path>,
) -> Result<FileDescriptor, DecodeError> {
    let main = (MAIN.to_owned(), text.to_owned());
    let mut compiler = Compiler::with_file_resolver(Resolver {
        texts: references.iter().cloned().chain([main]).collect(),
        directory: directory.map(Path::to_owned),
        opened: Cell::new(0),
    });
    let compiled = compiler.open_file(MAIN);
    let pool = compiled
        .map_err(|error| DecodeError::new(format!("invalid Protobuf schema: {error}")))?
        .descriptor_pool();
    if let Some(entry) = pool
        .all_messages()
        .find(|message| message.is_map_entry() && !is_valid_entry(message))
    {
        let name = entry.full_name();
        return Err(DecodeError::new(format!(
            "invalid Protobuf schema: {name} is not a valid map entry"
        )));
    }
    Ok(pool
        .get_file_by_name(MAIN)
        .expect("the file was compiled under this name"))
}

/// Validates a map entry message. The compiler does not check one that is declared explicitly instead of with `map<K,
/// V>`, and `prost-reflect` panics on an invalid one.
fn is_valid_entry(entry: &MessageDescriptor) -> bool {
    let single = |number| {
        entry
            .get_field(number)
            .filter(|field| field.cardinality() != Cardinality::Repeated)
    };
    let is_key = |kind| {
        !matches!(
            kind,
            Kind::Float | Kind::Double | Kind::Bytes | Kind::Enum(_) | Kind::Message(_)
        )
    };
    single(1).is_some_and(|key| is_key(key.kind())) && single(2).is_some()
}

struct Resolver {
    texts: HashMap<String, String>,
    directory: Option<PathBuf>,
    opened: Cell<usize>,
}

impl FileResolver for Resolver {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        if self.opened.replace(self.opened.get() + 1) == FILES_MAX {
            return Err(invalid(format!("the schema imports more than {FILES_MAX} files")));
        }
        if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            return Ok(file);
        }
        if let Some(text) = self.texts.get(name) {
            return parse(name, text);
        }
        let path = self.directory.as_ref().map(|directory| directory.join(name));
        match (path.filter(|path| path.exists()), well_known::file(name)) {
            (Some(path), _) => parse(name, &read_schema_file(&path).map_err(invalid)?),
            (None, Some(text)) => parse(name, text),
            (None, None) => Err(Error::file_not_found(name)),
        }
    }
}

fn invalid(reason: String) -> Error {
    Error::new(io::Error::other(reason))
}

/// Parses the text of a schema, or a descriptor in base64, which some clients register instead.
fn parse(name: &str, source: &str) -> Result<File, Error> {
    if let Some(bytes) = text::parse_base64(source.as_bytes()) {
        let file = File::decode_file_descriptor_proto(bytes.as_slice()).map_err(Error::new)?;
        let mut descriptor = file.file_descriptor_proto().clone();
        descriptor.name = Some(name.to_owned());
        return Ok(descriptor.into());
    }
    match nesting(source) <= NESTING_MAX {
        true => File::from_source(name, source),
        false => Err(invalid(format!(
            "the schema is nested more than {NESTING_MAX} levels deep"
        ))),
    }
}

/// The greatest depth of brackets outside of comments and strings.
fn nesting(source: &str) -> usize {
    let (mut rest, mut depth, mut greatest) = (source.as_bytes(), 0_usize, 0);
    let after = |text: &[u8], end: &[u8]| memchr::memmem::find(text, end).map_or(text.len(), |at| at + end.len());
    while let Some(&byte) = rest.split_off_first() {
        match (byte, rest.first()) {
            (b'{' | b'[' | b'<', _) => depth += 1,
            (b'}' | b']' | b'>', _) => depth = depth.saturating_sub(1),
            (b'/', Some(b'/')) | (b'#', _) => rest = &rest[after(rest, b"\n")..],
            (b'/', Some(b'*')) => rest = &rest[1 + after(&rest[1..], b"*/")..],
            (b'"' | b'\'', _) => {
                while let Some(&next) = rest.split_off_first().filter(|next| ![byte, b'\n'].contains(next)) {
                    if next == b'\\' {
                        rest.split_off_first();
                    }
                }
            }
            _ => {}
        }
        greatest = greatest.max(depth);
    }
    greatest
}

/// Finds a message by its name, with or without the package. The default is the first message.
pub(in crate::format) fn message_by_name(
    file: &FileDescriptor,
    name: Option<&str>,
) -> Result<MessageDescriptor, DecodeError> {
    let Some(name) = name else {
        return file
            .messages()
            .next()
            .ok_or_else(|| DecodeError::new("the schema defines no message"));
    };
    let find = |name: &str| file.parent_pool().get_message_by_name(name);
    let message = find(name).or_else(|| find(&format!("{}.{name}", file.package_name())));
    message.ok_or_else(|| DecodeError::new(format!("the schema has no message {name}")))
}

fn invalid_indexes() -> DecodeError {
    DecodeError::new("the message indexes select no message of the record's schema")
}

/// Splits off the message indexes: their number and each of them, as zigzag varints.
pub(in crate::format) fn split_indexes(payload: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let mut rest = payload;
    let count = read_long(&mut rest).filter(|count| (0..=NESTING_MAX as i64).contains(count));
    for _ in 0..count.ok_or_else(invalid_indexes)? {
        read_long(&mut rest).ok_or_else(invalid_indexes)?;
    }
    Ok(payload.split_at(payload.len() - rest.len()))
}

/// Follows the indexes through the nested messages. An empty list selects the first message.
pub(in crate::format) fn message_by_indexes(
    file: &FileDescriptor,
    mut indexes: &[u8],
) -> Result<MessageDescriptor, DecodeError> {
    read_long(&mut indexes);
    let mut indexes =
        std::iter::from_fn(|| read_long(&mut indexes)).map(|index| index.try_into().unwrap_or(usize::MAX));
    let first = file.messages().nth(indexes.next().unwrap_or(0));
    // Confluent's Java serializer does not count the generated messages of map fields. Its Python serializer does.
    let child = |parent: MessageDescriptor, index: usize| {
        let declared = declared_children(&parent).nth(index);
        declared.or_else(|| parent.child_messages().nth(index))
    };
    first
        .and_then(|first| indexes.try_fold(first, child))
        .ok_or_else(invalid_indexes)
}

fn declared_children(parent: &MessageDescriptor) -> impl Iterator<Item = MessageDescriptor> {
    parent.child_messages().filter(|child| !child.is_map_entry())
}

/// The message indexes for a sink. Returns `None` if the schema imports files that a registry does not have built in.
#[cfg(feature = "kafka")]
pub(in crate::format) fn registered_indexes(message: &MessageDescriptor) -> Option<Vec<u8>> {
    let file = message.parent_file();
    let is_built_in = |name: &str| name.starts_with("google/protobuf/") || well_known::file(name).is_some();
    if file.name() != MAIN || !file.dependencies().all(|import| is_built_in(import.name())) {
        return None;
    }
    let index = |message: MessageDescriptor| match message.parent_message() {
        Some(parent) => declared_children(&parent).position(|child| child == message),
        None => file.messages().position(|other| other == message),
    };
    let parents = std::iter::successors(Some(message.clone()), MessageDescriptor::parent_message);
    let mut path = parents.map(index).collect::<Option<Vec<_>>>()?;
    if path == [0] {
        path.clear();
    }
    let mut indexes = Vec::new();
    for number in [path.len()].into_iter().chain(path.into_iter().rev()) {
        crate::format::avro::write_long(number as i64, &mut indexes);
    }
    Some(indexes)
}
