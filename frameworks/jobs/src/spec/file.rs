//! Job files, which may name local files in `array.lines` and `files[].source`, and a directory in `upload`.
//!
//! Only clients read these local files. The scheduler gets the specification with the contents filled in.

use std::io;

use proffer_proto::Rejection;
use proffer_proto::permissions::shell_word;
use proffer_task_spec::document::Document;
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::problems::Problems;
use proffer_task_spec::values::check_count;
use serde_json::{Map, Value, json};

use super::array::ITEMS_MAX;
use super::upload::check_checksum;
use super::{BYTES_MAX, too_large};

/// The path in the sandbox of a script that is submitted as a job.
pub(super) const SCRIPT_PATH: &str = "job-script";

/// Reads a local file. It need not return more than [`BYTES_MAX`] + 1 bytes.
pub type FileReader<'a> = dyn FnMut(&str) -> io::Result<Vec<u8>> + 'a;

/// Parses a job file, without validating its fields.
///
/// # Errors
/// The file is too large, or is not a map in YAML or JSON.
pub fn parse(bytes: Vec<u8>) -> Result<Map<String, Value>, Rejection> {
    let value = Document::parse_expecting(&text(bytes)?, "one job in YAML or JSON")?.with_source_text();
    let accepted = "a job in YAML or JSON; `proffer job run` also takes a script that begins with `#!`";
    match value {
        Value::Object(job) => Ok(job),
        _ => Err(Rejection::new("", "is not a map of fields", accepted)),
    }
}

/// Returns the fields of a job that runs a script; `None` if the file is not a script.
///
/// # Errors
/// The script is too large, or is not text.
pub fn from_script(bytes: &[u8], arguments: &[String]) -> Result<Option<Map<String, Value>>, Rejection> {
    // A job file may be executable too.
    let is_job = |job: Map<String, Value>| {
        ["command", "argv", "image", "steps"]
            .iter()
            .any(|field| job.contains_key(*field))
    };
    if !bytes.starts_with(b"#!") || parse(bytes.to_vec()).is_ok_and(is_job) {
        return Ok(None);
    }
    let mut script = text(bytes.to_vec())?;
    if script.split('\n').next().is_some_and(|line| line.ends_with('\r')) {
        script = script.replace("\r\n", "\n");
    }
    // The working directory of an image need not be the sandbox.
    let mut command = format!("exec \"$MESOS_SANDBOX/{SCRIPT_PATH}\"");
    command.extend(arguments.iter().map(|word| format!(" {}", shell_word(word))));
    let files = json!([{ "path": SCRIPT_PATH, "content": script, "mode": "0555" }]);
    Ok(Some(Map::from_iter([
        ("command".to_owned(), command.into()),
        ("files".to_owned(), files),
    ])))
}

/// Removes the field `upload`, and returns the directory that it names. The checksum of an earlier upload stays.
///
/// # Errors
/// The field is not a path.
pub fn take_upload(job: &mut Map<String, Value>) -> Result<Option<String>, Rejection> {
    if job
        .get("upload")
        .and_then(Value::as_str)
        .is_some_and(|text| check_checksum(text).is_ok())
    {
        return Ok(None);
    }
    match job.remove("upload") {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(path)) if !path.is_empty() => Ok(Some(path)),
        Some(_) => Err(Rejection::new("upload", "is not a path", "the path of one directory")),
    }
}

/// Replaces the references to local files by their contents.
///
/// # Errors
/// A file cannot be read, is not text, or the files are too large.
pub fn inline(job: &mut Map<String, Value>, read: &mut FileReader<'_>) -> Result<(), Rejection> {
    let mut bytes_left = BYTES_MAX;
    let mut load = |path: &Value| {
        let accepted = "the path of a text file";
        let path = path
            .as_str()
            .ok_or_else(|| Rejection::new("", "is not a string", accepted))?;
        let unreadable = |error| Rejection::new("", format!("is {path:?}, which cannot be read ({error})"), accepted);
        let text = text(read(path).map_err(unreadable)?)?;
        bytes_left = bytes_left
            .checked_sub(text.len())
            .ok_or_else(|| too_large("makes the job too large"))?;
        Ok(text)
    };
    let steps = job.get_mut("steps").and_then(Value::as_array_mut);
    for (index, step) in steps.into_iter().flatten().enumerate() {
        if let Some(step) = step.as_object_mut() {
            inline_step(step, &mut load).map_err(|rejection| rejection.at(index).within("steps"))?;
        }
    }
    inline_step(job, &mut load)
}

fn inline_step(
    step: &mut Map<String, Value>,
    load: &mut impl FnMut(&Value) -> Result<String, Rejection>,
) -> Result<(), Rejection> {
    if let Some(array) = step.get_mut("array").filter(|array| array.is_object()) {
        let mut fields = FieldReader::new(array.take())?;
        let path: Value = fields.required("lines", "the path of a text file");
        Problems::from(fields.finish(())).within("array").into_result()?;
        *array = load(&path)
            .and_then(|text| items(&text))
            .map_err(|rejection| rejection.within("array.lines"))?;
    }
    let files = step.get_mut("files").and_then(Value::as_array_mut);
    for (index, file) in files.into_iter().flatten().enumerate() {
        let field = format!("files[{index}].source");
        let Some(file) = file.as_object_mut() else { continue };
        let Some(source) = file.remove("source") else { continue };
        if file.contains_key("content") || file.contains_key("secret") {
            return Err(Rejection::new(
                field,
                "is set together with `content` or `secret`",
                "one of `content`, `source` and `secret`",
            ));
        }
        let content = load(&source).map_err(|rejection| rejection.within(field))?;
        file.insert("content".to_owned(), content.into());
    }
    Ok(())
}

/// The non-blank lines, without line endings or a byte order mark.
fn items(text: &str) -> Result<Value, Rejection> {
    let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']);
    let lines: Vec<&str> = lines.filter(|line| !line.trim().is_empty()).collect();
    check_count("", lines.len(), ITEMS_MAX)?;
    Ok(lines.into())
}

fn text(bytes: Vec<u8>) -> Result<String, Rejection> {
    if bytes.len() > BYTES_MAX {
        return Err(too_large("is too large"));
    }
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| Rejection::new("", "is binary or not UTF-8", "UTF-8 text without NUL bytes"))
}
