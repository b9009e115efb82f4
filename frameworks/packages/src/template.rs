//! The template language: Jinja with `${{ }}` for expressions, because the services scheduler expands `{{ }}` later.
//!
//! A string that an expression prints never passes through the YAML parser. It is printed as a *token*: the string in
//! hexadecimal, between two private-use characters. [`decode`] restores the string in the parsed document. So quotes,
//! `#` and `: ` in a value cannot change the document's structure, wherever the template puts the value.

use std::io;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::ValueKind;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, Template, UndefinedBehavior, Value};
use proffer_units::hex;
use sha2::{Digest as _, Sha256};

use crate::Files;

/// Variables and functions of templates, which options cannot be named after.
pub(crate) const RESERVED_NAMES: [&str; 5] = ["name", "previous", "revision", "fail", "address"];

/// The fuel of all templates of a package together. One unit pays for an instruction, or for 64 bytes of data.
pub(crate) const FUEL_MAX: u64 = 250_000;

const TOKEN_START: char = '\u{e000}';
const TOKEN_END: char = '\u{e001}';

pub(crate) fn is_marker(c: char) -> bool {
    c == TOKEN_START || c == TOKEN_END
}

/// Creates an environment in which each of the files is a template.
pub(crate) fn environment(files: &Files) -> Environment<'static> {
    let syntax = SyntaxConfig::builder()
        .variable_delimiters("${{", "}}")
        // This disables comments, because shell scripts contain `{#`.
        .comment_delimiters("\0", "\0")
        .trim_blocks(true)
        .lstrip_blocks(true)
        .keep_trailing_newline(true)
        .build();
    let mut environment = Environment::new();
    environment.set_syntax(syntax.expect("the delimiters are distinct"));
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    // With auto-escaping, the output of macros and blocks is marked as safe, so it is not encoded as a token.
    environment.set_auto_escape_callback(|_| AutoEscape::Custom("token".into()));
    environment.set_formatter(|out, _, value| Ok(out.write_str(&format_value(value)?)?));
    let files = files.clone();
    environment.set_loader(move |name: &str| Ok(files.get(name).cloned()));
    environment.add_filter("json", |value: Value| json(&value).map(Value::from_safe_string));
    environment.add_filter("shell", |value: Value| Ok::<_, Error>(shell_word(&text(&value)?)));
    environment.add_filter("digest", |value: Value| {
        Ok::<_, Error>(hex(&Sha256::digest(text(&value)?)[..6]))
    });
    for name in ["escape", "e"] {
        environment.add_filter(name, |value: Value| Ok::<_, Error>(xml(&text(&value)?)));
    }
    environment.add_function("fail", |message: String| {
        Err::<Value, _>(Error::new(ErrorKind::InvalidOperation, decode(&message)))
    });
    environment
}

/// Makes `| shell` keep a text of several lines out of the YAML too. The outputs in a backup's manifest are such texts.
pub(crate) fn quote_lines(environment: &mut Environment<'static>) {
    environment.add_filter("shell", |value: Value| {
        Ok::<_, Error>(encode(&shell_word(&text(&value)?)))
    });
}

/// The fuel and the output that remain for a package's templates.
pub(crate) struct Budget {
    fuel_max: u64,
    fuel: u64,
    bytes_max: usize,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(fuel_max: u64, bytes_max: usize) -> Self {
        Self {
            fuel_max,
            fuel: fuel_max,
            bytes_max,
            bytes: 0,
        }
    }

    /// Renders the template that `load` returns. `file` names it in errors.
    pub(crate) fn render<'env>(
        &mut self,
        environment: &'env mut Environment<'static>,
        file: &str,
        load: impl FnOnce(&'env Environment<'static>) -> Result<Template<'env, 'env>, Error>,
        context: Value,
    ) -> Result<String, crate::Error> {
        environment.set_fuel(Some(self.fuel));
        let mut output = BoundedOutput {
            text: Vec::new(),
            bytes_max: self.bytes_max - self.bytes,
        };
        let rendered = load(environment).and_then(|template| template.render_captured_to(context, &mut output));
        let rendered = rendered.map_err(|error| match output.text.len() > output.bytes_max {
            true => crate::Error::file(file, format!("the templates print more than {} bytes", self.bytes_max)),
            false => explain(file, &error, self.fuel_max),
        })?;
        self.fuel = rendered.state().fuel_levels().map_or(0, |(_, remaining)| remaining);
        self.bytes += output.text.len();
        Ok(String::from_utf8_lossy(&output.text).into_owned())
    }
}

/// A buffer whose first write beyond its limit fails.
struct BoundedOutput {
    text: Vec<u8>,
    bytes_max: usize,
}

impl io::Write for BoundedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.extend_from_slice(bytes);
        match self.text.len() > self.bytes_max {
            true => Err(io::ErrorKind::FileTooLarge.into()),
            false => Ok(bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Describes the innermost error, with its file and line.
fn explain(file: &str, error: &Error, fuel_max: u64) -> crate::Error {
    let mut error = error;
    while let Some(cause) = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<Error>()) {
        error = cause;
    }
    let line = error.line().map(|line| format!(":{line}")).unwrap_or_default();
    let problem = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => {
            format!("the templates need more than {fuel_max} units of fuel; use fewer iterations and smaller values")
        }
        (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    crate::Error::file(&format!("{}{line}", error.name().unwrap_or(file)), problem)
}

fn format_value(value: &Value) -> Result<String, Error> {
    match value.as_str() {
        // A user's value is a single line. Multi-line text therefore comes from the template, and is not encoded.
        Some(text) if value.is_safe() || text.is_empty() || text.contains('\n') => Ok(text.to_owned()),
        Some(text) => Ok(encode(&decode(text))),
        None if value.is_undefined() || value.is_none() => Ok(String::new()),
        None => json(value),
    }
}

fn encode(text: &str) -> String {
    format!("{TOKEN_START}{}{TOKEN_END}", hex(text.as_bytes()))
}

/// Replaces each token by its text.
pub(crate) fn decode(text: &str) -> String {
    let decode_token = |part: &str| {
        let (digits, rest) = part.split_once(TOKEN_END)?;
        let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes = (0..digits.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>()?;
        Some(String::from_utf8(bytes).ok()? + rest)
    };
    let mut parts = text.split(TOKEN_START);
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        decoded += &decode_token(part).unwrap_or_else(|| format!("{TOKEN_START}{part}"));
    }
    decoded
}

/// Decodes the tokens in all strings and keys of a document.
pub(crate) fn decode_all(value: serde_json::Value) -> serde_json::Value {
    use serde_json::Value::{Array, Object, String};
    match value {
        String(text) => String(decode(&text)),
        Array(items) => items.into_iter().map(decode_all).collect(),
        Object(map) => map
            .into_iter()
            .map(|(key, item)| (decode(&key), decode_all(item)))
            .collect(),
        other => other,
    }
}

fn json(value: &Value) -> Result<String, Error> {
    if value.kind() == ValueKind::Undefined {
        return Err(ErrorKind::UndefinedError.into());
    }
    let value =
        serde_json::to_value(value).map_err(|error| Error::new(ErrorKind::InvalidOperation, error.to_string()))?;
    Ok(decode_all(value).to_string())
}

fn text(value: &Value) -> Result<String, Error> {
    value.as_str().map_or_else(|| json(value), |text| Ok(decode(text)))
}

/// Quotes one word for a POSIX shell. Even a plain word needs quotes, because YAML would read `1` as a number.
fn shell_word(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

fn xml(text: &str) -> String {
    let entities = [
        ('&', "&amp;"),
        ('<', "&lt;"),
        ('>', "&gt;"),
        ('"', "&quot;"),
        ('\'', "&apos;"),
    ];
    let escape = |text: String, (c, entity): (char, &str)| text.replace(c, entity);
    entities.into_iter().fold(text.to_owned(), escape)
}
