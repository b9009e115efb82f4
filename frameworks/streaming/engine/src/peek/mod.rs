//! Schema inference for `proffer stream peek`: generates the statement that declares a file or topic as a source.
//!
//! Columns and options are inferred from a sample, and then verified by reading the input. An ambiguous column becomes
//! a VARCHAR, with a comment that explains why.

mod column;
mod csv;
mod debezium;
mod json;
mod logs;
mod partitions;
#[cfg(feature = "kafka")]
mod topic;
mod verify;

use std::fmt::Write;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Component, Path};

use encoding_rs_io::DecodeReaderBytesBuilder;

use crate::connect::files::Compression;
use crate::format::Lines;

/// The sample size. The sample grows if the first line is longer.
const SAMPLE_BYTES: u64 = 1 << 20;
/// The maximum number of columns, including computed ones. The planner's limit is 1,000.
const COLUMNS_MAX: usize = 990;

/// A failure to infer a declaration.
#[derive(Debug, thiserror::Error)]
pub enum PeekError {
    /// The file cannot be read.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The input has no format that a source supports, or a topic cannot be read.
    #[error("{0}")]
    Unknown(String),
}

/// Builds the error for an input that cannot be declared.
fn unsupported(message: impl Into<String>) -> PeekError {
    PeekError::Unknown(message.into())
}

#[derive(Debug, Clone, Default, PartialEq)]
struct InferredColumn {
    name: String,
    data_type: String,
    /// The pattern of its dates or timestamps.
    pattern: Option<String>,
    /// The definitions of the computed columns that are declared after this column.
    computed: Vec<String>,
    comment: Option<String>,
    /// For a timestamp column, the largest observed out-of-orderness. It determines the watermark delay.
    out_of_orderness_ms: Option<i64>,
}

impl InferredColumn {
    fn new(name: &str, data_type: impl Into<String>) -> InferredColumn {
        InferredColumn {
            name: name.to_owned(),
            data_type: data_type.into(),
            ..InferredColumn::default()
        }
    }
}

/// A file or a topic.
#[derive(Debug)]
struct Input {
    /// The name of the source.
    name: String,
    /// The options that are given, and not inferred.
    options: Vec<(String, String)>,
    is_topic: bool,
}

/// The inferred columns and options of an input.
#[derive(Debug, Default, PartialEq)]
struct Declaration {
    columns: Vec<InferredColumn>,
    options: Vec<(&'static str, String)>,
    comments: Vec<String>,
    /// The primary key, for change records.
    key: Vec<String>,
    /// True if the records specify the key columns, and false if `key` is a guess.
    is_key_known: bool,
    /// True if the sample contains non-ASCII UTF-8.
    has_unicode: bool,
}

impl Declaration {
    /// Declares the fields of a schema.
    #[cfg(any(feature = "avro", feature = "kafka", feature = "parquet"))]
    fn from_fields<'a>(fields: impl IntoIterator<Item = &'a crate::batch::Field>) -> Declaration {
        let column =
            |field: &crate::batch::Field| InferredColumn::new(field.name(), column::sql_type(field.data_type(), 0));
        Declaration {
            columns: fields.into_iter().map(column).collect(),
            ..Declaration::default()
        }
    }
}

/// Returns the statement that declares a file as a source, with its columns and options.
///
/// # Errors
/// If the file cannot be read, or has no supported format.
pub fn peek(path: &Path) -> Result<String, PeekError> {
    let mut path = std::path::absolute(path)?;
    if path.components().any(|component| component == Component::ParentDir) {
        path = path.canonicalize()?;
    }
    if path.is_dir() {
        let message = format!("{} is a directory: pass one of its files", path.display());
        return Err(unsupported(message));
    }
    let file_name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = file_name.split('.').find(|part| !part.is_empty()).unwrap_or("file");
    let input = Input {
        name: identifier(stem, "file"),
        options: vec![
            ("connector".to_owned(), "files".to_owned()),
            // `${` would begin a parameter, and `?` matches any character.
            ("path".to_owned(), path.display().to_string().replace("${", "?{")),
        ],
        is_topic: false,
    };
    let mut declaration = infer_from_sample(&path)?;
    partitions::declare(&path, &mut declaration);
    verified_statement(&input, declaration)
}

/// Returns the statement that declares the topic `kafka://HOST:PORT/TOPIC` as a source. `options` are further options
/// of the source, such as `registry`.
///
/// # Errors
/// If the topic or its schemas cannot be read, or it has no records.
pub fn peek_topic(url: &str, options: &[(String, String)]) -> Result<String, PeekError> {
    #[cfg(feature = "kafka")]
    {
        let input = topic::input(url, options)?;
        verified_statement(&input, topic::infer(&input)?)
    }
    #[cfg(not(feature = "kafka"))]
    {
        let _ = (url, options);
        Err(unsupported("this program was built without the feature `kafka`"))
    }
}

fn verified_statement(input: &Input, mut declaration: Declaration) -> Result<String, PeekError> {
    keep_declarable(&mut declaration);
    verify::correct_declaration(input, &mut declaration)?;
    Ok(statement(input, &declaration, !input.is_topic))
}

/// Infers columns and options from the beginning of a file.
fn infer_from_sample(path: &Path) -> Result<Declaration, PeekError> {
    let mut file = File::open(path)?;
    let mut head = [0; Compression::MAGIC_BYTES];
    let length = file.read(&mut head)?;
    file.seek(SeekFrom::Start(0))?;
    if head.starts_with(b"PAR1") {
        return parquet(&file);
    }
    if head.starts_with(b"Obj\x01") {
        return avro(&file);
    }
    let bytes: Box<dyn Read> = match Compression::detect(path, &head[..length]) {
        Some(compression) => compression.decompress(file)?,
        None => Box::new(file),
    };
    let mut text = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(bytes);
    let mut sample = Vec::new();
    let is_complete = loop {
        let read = text.by_ref().take(SAMPLE_BYTES).read_to_end(&mut sample);
        let is_complete =
            read.map_err(|error| unsupported(format!("failed to read the file: {error}")))? < SAMPLE_BYTES as usize;
        let has_line = memchr::memchr2(b'\n', b'\r', &sample).is_some() || sample.starts_with(b"[");
        if is_complete || has_line || sample.len() >= crate::format::BATCH_BYTES_MAX {
            break is_complete;
        }
    };
    let (text, encoding) = decode_sample(&sample, is_complete)?;
    let name = Compression::from_extension(path).map_or(path.file_name(), |_| path.file_stem());
    let name = name.unwrap_or_default().to_string_lossy().to_lowercase();
    let is_csv = name.ends_with(".csv") || name.ends_with(".tsv");
    let mut declaration = infer(&text, is_csv)?;
    declaration.has_unicode = encoding.is_none() && !text.is_ascii();
    declaration
        .options
        .extend(encoding.map(|name| ("encoding", name.to_owned())));
    Ok(declaration)
}

/// Drops columns that SQL cannot declare, and computed columns whose name is taken.
fn keep_declarable(declaration: &mut Declaration) {
    let count = declaration.columns.len();
    let (mut names, mut declared) = (std::collections::HashSet::new(), 0);
    declaration.columns.retain(|column| {
        declared += 1 + column.computed.len();
        declared <= COLUMNS_MAX && column::is_declarable(&column.name) && names.insert(column.name.clone())
    });
    for column in &mut declaration.columns {
        if names.contains(&format!("{}_number", column.name)) {
            column.computed.clear();
        }
    }
    if declaration.columns.len() < count {
        let left_out = count - declaration.columns.len();
        let comment = format!("Columns left out: {left_out}. There are too many, or SQL cannot express their names.");
        declaration.comments.push(comment);
    }
}

/// Decodes the sample. Also returns its encoding, unless that is UTF-8.
fn decode_sample(sample: &[u8], is_complete: bool) -> Result<(String, Option<&'static str>), PeekError> {
    if sample.contains(&0) {
        return Err(unsupported(
            "the file is neither text, Parquet nor Avro: export a spreadsheet as CSV, unpack an archive, or save UTF-16 \
         with a byte order mark",
        ));
    }
    let sample = crate::format::strip_bom(sample);
    let (text, encoding) = match std::str::from_utf8(sample) {
        // The sample may end within a character.
        Err(error) if is_complete || error.error_len().is_some() => {
            (encoding_rs::WINDOWS_1252.decode(sample).0, Some("windows-1252"))
        }
        _ => (String::from_utf8_lossy(sample), None),
    };
    let mut text = text.into_owned();
    if Lines::ends_with_cr(sample, Some(b'"').filter(|_| !text.starts_with('{'))) {
        text = text.replace('\r', "\n");
    }
    if !is_complete && let Some(end) = text.rfind('\n') {
        text.truncate(end);
    }
    Ok((text, encoding))
}

/// Detects the format of a text. `is_csv` is true if the file name suggests CSV.
fn infer(text: &str, is_csv: bool) -> Result<Declaration, PeekError> {
    if text.trim().is_empty() {
        return Err(unsupported("the file is empty"));
    }
    if let Some(declaration) = json::infer(text).or_else(|| logs::infer(text)) {
        return Ok(declaration);
    }
    let is_json = text.trim_start().starts_with('{');
    let comment =
        "This looks like JSON, but is neither one object per line nor an array of objects. `jq -c .` converts it.";
    let table = if is_json { None } else { csv::infer(text, is_csv) };
    Ok(table.unwrap_or_else(|| Declaration {
        columns: vec![InferredColumn::new("line", "VARCHAR")],
        options: vec![("format", "raw".to_owned())],
        comments: is_json.then(|| comment.to_owned()).into_iter().collect(),
        ..Declaration::default()
    }))
}

#[cfg(not(feature = "parquet"))]
fn parquet(_: &File) -> Result<Declaration, PeekError> {
    Err(unsupported("this program was built without Parquet"))
}

#[cfg(feature = "parquet")]
fn parquet(file: &File) -> Result<Declaration, PeekError> {
    let fields = crate::connect::parquet_fields(file).map_err(|error| unsupported(error.to_string()))?;
    Ok(Declaration {
        options: vec![("format", "parquet".to_owned())],
        ..Declaration::from_fields(fields.iter().map(|field| -> &crate::batch::Field { field }))
    })
}

#[cfg(not(feature = "avro"))]
fn avro(_: &File) -> Result<Declaration, PeekError> {
    Err(unsupported("this program was built without the feature `avro`"))
}

#[cfg(feature = "avro")]
fn avro(file: &File) -> Result<Declaration, PeekError> {
    let schema = crate::connect::files::avro_schema(file).map_err(|error| unsupported(error.to_string()))?;
    Ok(Declaration {
        options: vec![("format", "avro".to_owned())],
        ..Declaration::from_fields(&schema.columns())
    })
}

/// Derives the name of a source from that of a file or topic. `kind` is prepended where SQL needs that.
fn identifier(stem: &str, kind: &str) -> String {
    let stem = stem.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
    let name: String = stem.to_ascii_lowercase().chars().take(60).collect();
    match name.starts_with(|first: char| first.is_ascii_digit()) || column::is_reserved(&name) {
        true => format!("{kind}_{name}"),
        false => name,
    }
}

/// Formats the CREATE statement. `is_bounded` makes the source end with the data that exists.
fn statement(input: &Input, declaration: &Declaration, is_bounded: bool) -> String {
    let mut text = String::new();
    for comment in &declaration.comments {
        let _ = writeln!(text, "-- {}", one_line(comment));
    }
    let kind = if declaration.key.is_empty() { "SOURCE" } else { "TABLE" };
    let _ = writeln!(text, "CREATE {kind} {} (", input.name);
    let mut lines: Vec<(String, Option<&str>)> = Vec::new();
    for column in &declaration.columns {
        let name = column::quoted(&column.name);
        lines.push((format!("{name} {}", column.data_type), column.comment.as_deref()));
        lines.extend(column.computed.iter().map(|computed| (computed.clone(), None)));
    }
    let time = declaration
        .columns
        .iter()
        .find(|column| column.data_type.starts_with("TIMESTAMP") && column.out_of_orderness_ms.is_some());
    if let Some(column) = time {
        let (name, ms) = (column::quoted(&column.name), column.out_of_orderness_ms.unwrap_or(0));
        // Twice the observed out-of-orderness, plus 5 s.
        let seconds = ms.saturating_mul(2).div_euclid(1_000) + 5;
        let watermark = format!("WATERMARK FOR {name} AS {name} - INTERVAL '{seconds}' SECOND");
        lines.push((watermark, None));
    }
    if !declaration.key.is_empty() {
        let key: Vec<_> = declaration.key.iter().map(|name| column::quoted(name)).collect();
        let comment = (!declaration.is_key_known).then_some("a guess: the records do not name the key");
        lines.push((format!("PRIMARY KEY ({})", key.join(", ")), comment));
    }
    let count = lines.len();
    for (index, (line, comment)) in lines.into_iter().enumerate() {
        let comma = if index + 1 < count { "," } else { "" };
        let comment = comment.map_or_else(String::new, |comment| format!("  -- {}", one_line(comment)));
        let _ = writeln!(text, "  {line}{comma}{comment}");
    }
    let _ = writeln!(text, ") WITH ({});", options(input, declaration, is_bounded).join(", "));
    text
}

/// Replaces line breaks and other control characters by spaces.
fn one_line(comment: &str) -> String {
    comment.replace(char::is_control, " ")
}

/// Formats each option of the WITH clause as `key = value`.
fn options(input: &Input, declaration: &Declaration, is_bounded: bool) -> Vec<String> {
    let mut options = input.options.clone();
    for (key, value) in &declaration.options {
        options.push(((*key).to_owned(), value.clone()));
    }
    for column in &declaration.columns {
        if let Some(pattern) = &column.pattern {
            options.push((format!("pattern.{}", column.name), pattern.clone()));
        }
    }
    let (key, value) = if input.is_topic {
        ("end", "latest")
    } else {
        ("bounded", "TRUE")
    };
    options.extend(is_bounded.then(|| (key.to_owned(), value.to_owned())));
    // A given option overrides an inferred one.
    let mut keys = std::collections::HashSet::new();
    options.retain(|(key, _)| keys.insert(key.clone()));
    let formatted = options.iter().map(|(key, value)| {
        let plain = match key.strip_prefix("pattern.") {
            Some(name) => column::quoted(name) == name,
            None => key
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || b"._".contains(&byte)),
        };
        let literal = |text: &str| format!("'{}'", text.replace('\'', "''"));
        let key = if plain { key.clone() } else { literal(key) };
        let value = if value == "TRUE" { value.clone() } else { literal(value) };
        format!("{key} = {value}")
    });
    formatted.collect()
}
