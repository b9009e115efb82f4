//! Schema inference for a Kafka topic, from a sample of its records and their writer schemas.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use proffer_errors::with_causes;

use super::verify::{self, retry};
use super::{Declaration, InferredColumn, Input, PeekError, json, unsupported};
use crate::batch::{DataType, Field, Schema};
use crate::connect::kafka::{Registry, SchemaLookups};
use crate::connect::{ConnectError, Options};
use crate::encoding::json_nested::{Kind, Node};
use crate::format::{BATCH_BYTES_MAX, Columns, Decoding, WriterSchema, split_header};

/// The limits of the sample: the number of records per schema, and the number of schemas.
const RECORDS_MAX: usize = 2_000;
const SCHEMAS_MAX: usize = 64;
/// The options that describe the records, and not the connection.
const FORMAT_OPTIONS: [&str; 4] = ["format", "schema", "message", "record_bytes_max"];

struct Record {
    key: Option<Vec<u8>>,
    value: Vec<u8>,
}

fn read_error(error: impl std::error::Error) -> PeekError {
    PeekError::Unknown(with_causes(&error))
}

/// Parses `kafka://BROKERS/TOPIC`, and adds the other options of the source.
pub(super) fn input(url: &str, options: &[(String, String)]) -> Result<Input, PeekError> {
    let parts = url.strip_prefix("kafka://").and_then(|rest| rest.split_once('/'));
    let Some((brokers, topic)) = parts.filter(|_| !url.contains('@')) else {
        return Err(unsupported("expected kafka://HOST:PORT/TOPIC"));
    };
    if let Some((key, _)) = options.iter().find(|(key, _)| key.ends_with("password")) {
        let message = format!("{key} would be printed in the generated SQL: use {key}_env or {key}_file");
        return Err(PeekError::Unknown(message));
    }
    let from_url = [("connector", "kafka"), ("brokers", brokers), ("topic", topic)];
    let from_url = from_url.map(|(key, value)| (key.to_owned(), value.to_owned()));
    Ok(Input {
        name: super::identifier(topic, "topic"),
        options: from_url.into_iter().chain(options.iter().cloned()).collect(),
        is_topic: true,
    })
}

/// Infers the columns and the format.
pub(super) fn infer(input: &Input) -> Result<Declaration, PeekError> {
    let options: BTreeMap<_, _> = input.options.iter().cloned().collect();
    if options.contains_key("schema") {
        let columns = Columns::all(&Arc::new(Schema::empty()));
        let decoding =
            Decoding::parse(&columns, &mut Options::new(options)).and_then(|decoding| decoding.load_schema());
        return Ok(Declaration::from_fields(
            &decoding.map_err(read_error)?.schema_columns(),
        ));
    }
    let registry = Registry::parse(&mut Options::new(options.clone())).map_err(read_error)?;
    let records = sample(options).map_err(read_error)?;
    if records.is_empty() {
        return Err(unsupported("the topic has no records"));
    }
    let has_registry = registry.is_some();
    let schemas = match registry {
        Some(registry) => fetch_schemas(registry, &records).map_err(read_error)?,
        None => HashMap::new(),
    };
    let declaration = infer_from_records(&records, &schemas).ok_or_else(|| match has_registry {
        true => unsupported("the registry has no usable schema for the records"),
        false => unsupported("the records have schema ids: set the option registry"),
    })?;
    let has_schema_format = |(key, value): &(&str, String)| *key == "format" && value != "raw";
    if has_registry && !declaration.options.iter().any(has_schema_format) {
        let message = "the records are neither Avro nor Protobuf: omit the option registry";
        return Err(unsupported(message));
    }
    Ok(declaration)
}

/// Reads records as bytes. Skips tombstones.
fn sample(mut options: BTreeMap<String, String>) -> Result<Vec<Record>, ConnectError> {
    options.retain(|key, _| !key.starts_with("registry") && !FORMAT_OPTIONS.contains(&key.as_str()));
    options.insert("format".to_owned(), "raw".to_owned());
    options.insert("end".to_owned(), "latest".to_owned());
    options.insert("record_bytes_max".to_owned(), BATCH_BYTES_MAX.to_string());
    let fields = ["kafka_key", "value"].map(|name| Field::new(name, DataType::Binary, true));
    let (mut records, mut counts) = (Vec::new(), HashMap::new());
    verify::read(&Arc::new(Schema::new(fields.to_vec())), &options, |result| {
        for batch in &result.batches {
            let [keys, values] = [0, 1].map(|column| batch.column(column).as_binary::<i32>());
            for (key, value) in keys.iter().zip(values.iter().map(Option::unwrap_or_default)) {
                let id = WriterSchema::id_of(value);
                if counts.len() < SCHEMAS_MAX {
                    counts.entry(id).or_insert(0);
                }
                if let Some(count) = counts.get_mut(&id).filter(|count| **count < RECORDS_MAX) {
                    *count += 1;
                    let (key, value) = (key.map(<[u8]>::to_vec), value.to_vec());
                    records.push(Record { key, value });
                }
            }
        }
    })?;
    Ok(records)
}

/// Fetches the schemas of all values, and of the last key.
fn fetch_schemas(registry: Registry, records: &[Record]) -> Result<HashMap<u32, WriterSchema>, ConnectError> {
    let values = records.iter().map(|record| record.value.as_slice());
    let ids = values.chain(last_key(records)).filter_map(WriterSchema::id_of);
    let (mut lookups, mut schemas) = (SchemaLookups::new(registry, true), HashMap::new());
    for id in ids.collect::<std::collections::BTreeSet<_>>() {
        schemas.extend(retry(|| lookups.poll(id))?.map(|schema| (id, schema)));
    }
    Ok(schemas)
}

fn last_key(records: &[Record]) -> Option<&[u8]> {
    records.iter().rev().find_map(|record| record.key.as_deref())
}

/// Returns `None` if the records need schemas that are missing.
fn infer_from_records(records: &[Record], schemas: &HashMap<u32, WriterSchema>) -> Option<Declaration> {
    let converters = schemas
        .iter()
        .filter_map(|(id, schema)| Some((*id, schema.connect_json()?)));
    let converters: HashMap<_, _> = converters.collect();
    let to_json = |record: &[u8]| match split_header(record) {
        Some((id, _)) if converters.contains_key(&id) => converters[&id](record),
        Some((_, payload)) => String::from_utf8(payload.to_vec()).ok(),
        None => String::from_utf8(record.to_vec()).ok(),
    };
    let texts: Vec<_> = records.iter().filter_map(|record| to_json(&record.value)).collect();
    let nodes: Vec<_> = texts.iter().filter_map(|text| Node::parse(text)).collect();
    let nodes: Vec<_> = nodes.iter().collect();
    let is_json = nodes.len() * 2 >= records.len();
    if let Some(mut declaration) = super::debezium::infer(&nodes).filter(|_| is_json) {
        let key = last_key(records).and_then(to_json).and_then(|key| key_names(&key));
        let is_column = |name: &String| declaration.columns.iter().any(|column| column.name == *name);
        if let Some(key) = key.filter(|key| !key.is_empty() && key.iter().all(is_column)) {
            (declaration.key, declaration.is_key_known) = (key, true);
        }
        return Some(declaration);
    }
    let declaration = from_schemas(records, schemas).or_else(|| json::infer_from_objects(&nodes).filter(|_| is_json));
    let with_id = records
        .iter()
        .filter(|record| WriterSchema::id_of(&record.value).is_some());
    declaration.or_else(|| (with_id.count() * 2 <= records.len()).then(|| raw(texts.len() == records.len())))
}

/// The member names of a Debezium key.
fn key_names(key: &str) -> Option<Vec<String>> {
    let key = Node::parse(key)?;
    let payload = key.member("schema").and(key.member("payload")).unwrap_or(&key);
    let Kind::Object(members) = &payload.kind else {
        return None;
    };
    Some(members.iter().map(|(name, _)| name.to_string()).collect())
}

/// Merges the fields of all schemas. The type of a field is that of its last record.
fn from_schemas(records: &[Record], schemas: &HashMap<u32, WriterSchema>) -> Option<Declaration> {
    let (mut fields, mut format, mut seen) = (Vec::<Field>::new(), None, Vec::new());
    for record in records.iter().rev() {
        let Some(id) = WriterSchema::id_of(&record.value).filter(|id| !seen.contains(id)) else {
            continue;
        };
        let Some(schema) = schemas.get(&id) else { continue };
        let (Ok(name), Ok(columns)) = (schema.format(), schema.columns(&record.value)) else {
            continue;
        };
        seen.push(id);
        if *format.get_or_insert(name) == name {
            let is_new = |column: &Field| fields.iter().all(|field| field.name() != column.name());
            let columns: Vec<_> = columns.into_iter().filter(is_new).collect();
            fields.extend(columns);
        }
    }
    let mut declaration = Declaration::from_fields(&fields);
    declaration.options.push(("format", format?.to_owned()));
    (!fields.is_empty()).then_some(declaration)
}

fn raw(is_text: bool) -> Declaration {
    Declaration {
        columns: vec![InferredColumn::new("value", if is_text { "VARCHAR" } else { "BYTES" })],
        options: vec![("format", "raw".to_owned())],
        comments: vec!["The records are not JSON objects, and have no schema ids.".to_owned()],
        ..Declaration::default()
    }
}
