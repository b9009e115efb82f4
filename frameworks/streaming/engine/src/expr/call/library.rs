//! Type checking of the library functions: JSON, maps, URLs, base64, and conversions whose time zone is not a constant.

use std::sync::Arc;

use super::json_path;
use super::nested::{element_type, list_of};
use super::signature::ArgumentType;
use super::{CallError, constant_text};
use crate::batch::{DataType, EVENT_TIME, RecordBatch};
use crate::expr::Numeric;
use crate::expr::function::{Function, Step, Unit};
use crate::expr::matcher::Matcher;
use crate::expr::value::INTERVAL;
use crate::expr::zone::Zone;
use crate::expr::{Expr, ScalarFunction, Value, compat};

/// A function for JSON, maps, URLs, base64 or time zones.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Library {
    /// Returns its Boolean argument. In a filter, it fails the job with this message if the argument is not TRUE.
    Assert(String),
    /// Builds an object from alternating keys and JSON texts.
    JsonObject {
        /// True if a NULL value becomes `null`. Otherwise its member is omitted.
        keeps_nulls: bool,
    },
    /// Builds a JSON array from JSON texts.
    JsonArray {
        /// True if a NULL becomes `null`. Otherwise it is omitted.
        keeps_nulls: bool,
    },
    /// Serializes a value as JSON.
    JsonString,
    /// Returns its argument if that is valid JSON, and NULL otherwise.
    Json,
    /// Tests if a JSON text has a value, even `null`, at a path.
    JsonExists(Vec<Step>),
    /// Splits a string into a map, by the pair delimiter and the key delimiter.
    StrToMap(Matcher, Matcher),
    /// The keys of a map.
    MapKeys,
    /// The values of a map.
    MapValues,
    /// Removes duplicates from an array, keeping the first of each.
    ArrayDistinct,
    /// Extracts a part of a URL. With a second argument, extracts the query parameter of that name.
    ParseUrl(UrlPart),
    /// Encodes as `application/x-www-form-urlencoded`.
    UrlEncode,
    /// Decodes `application/x-www-form-urlencoded`.
    UrlDecode,
    /// Encodes BYTES as base64.
    ToBase64,
    /// Decodes base64 to BYTES.
    FromBase64,
    /// Converts a UTC timestamp to local time. The second argument is the name of the time zone.
    ToLocalTime,
    /// Converts a local time to a UTC timestamp. The second argument is the name of the time zone.
    FromLocalTime,
    /// A numeric function.
    Numeric(Numeric),
    /// Calls a user-defined function, or the ONNX model of a `PREDICT`.
    Scalar(Arc<ScalarFunction>),
    /// The value at a JSON path: a string without its quotes, and anything else but `null` as it is written.
    JsonText(Vec<Step>),
    /// `LIKE` or `ILIKE`. The second argument is the pattern.
    Like {
        /// The escape character.
        escape: Option<char>,
        /// True for `ILIKE`.
        ignore_case: bool,
    },
    /// `value = ANY(array)`, with the array as the first argument.
    EqualsAny,
    /// Truncates a timestamp to a unit of local time. The second argument is the name of the time zone.
    TruncateInZone(Unit),
    /// The start of the calendar window that contains a timestamp. The second argument is the name of the time zone.
    WindowStart(Unit),
    /// The end of the calendar window that contains a timestamp. The second argument is the name of the time zone.
    WindowEnd(Unit),
}

/// A part of `protocol://userinfo@host:port/path?query#ref`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the type's documentation shows them")]
pub enum UrlPart {
    Protocol,
    UserInfo,
    Host,
    Path,
    Query,
    Ref,
    /// `userinfo@host:port`
    Authority,
    /// `/path?query`
    File,
}

impl UrlPart {
    const ALL: [(&str, UrlPart); 8] = [
        ("PROTOCOL", UrlPart::Protocol),
        ("USERINFO", UrlPart::UserInfo),
        ("HOST", UrlPart::Host),
        ("PATH", UrlPart::Path),
        ("QUERY", UrlPart::Query),
        ("REF", UrlPart::Ref),
        ("AUTHORITY", UrlPart::Authority),
        ("FILE", UrlPart::File),
    ];

    fn named(argument: &Expr) -> Result<UrlPart, CallError> {
        let name = constant_text(argument, 1, "the part of a URL")?;
        let entry = UrlPart::ALL.iter().find(|(entry, _)| name.eq_ignore_ascii_case(entry));
        entry.map(|(_, part)| *part).ok_or_else(|| {
            let names = UrlPart::ALL.map(|(name, _)| name).join(", ");
            CallError::at(1, format!("unknown URL part '{name}'; supported parts: {names}"))
        })
    }
}

/// For each function: its name, its minimum and maximum number of arguments, and its parameter list for errors.
const SIGNATURES: [(&str, usize, usize, &str); 13] = [
    ("ARRAY_DISTINCT", 1, 1, "ARRAY"),
    ("DECODE", 2, 2, "VARCHAR, 'base64'"),
    ("FROM_BASE64", 1, 1, "VARCHAR"),
    ("JSON", 1, 1, "VARCHAR"),
    ("JSON_EXISTS", 2, 2, "VARCHAR, path"),
    ("JSON_STRING", 1, 1, "value"),
    ("MAP_KEYS", 1, 1, "MAP"),
    ("MAP_VALUES", 1, 1, "MAP"),
    ("PARSE_URL", 2, 3, "VARCHAR, part [, parameter]"),
    ("STR_TO_MAP", 1, 3, "VARCHAR [, pair delimiter [, key delimiter]]"),
    ("TO_BASE64", 1, 1, "VARCHAR or BYTES"),
    ("URL_DECODE", 1, 1, "VARCHAR"),
    ("URL_ENCODE", 1, 1, "VARCHAR"),
];

pub(in crate::expr) fn names() -> impl Iterator<Item = &'static str> {
    SIGNATURES.iter().map(|(name, ..)| *name)
}

/// Binds a library function. Returns `None` for any other name.
pub(in crate::expr) fn call(name: &str, arguments: &[Expr]) -> Option<Result<Expr, CallError>> {
    let (_, min, max, usage) = SIGNATURES.iter().find(|(entry, ..)| *entry == name)?;
    Some(match (min..=max).contains(&&arguments.len()) {
        true => bind(name, arguments),
        false => {
            let found = arguments.len();
            let message = format!("wrong number of arguments for {name}({usage}): found {found}");
            Err(CallError::new(message))
        }
    })
}

fn bind(name: &str, arguments: &[Expr]) -> Result<Expr, CallError> {
    let text = |index: usize| ArgumentType::Text.coerce(arguments[index].clone(), index, name);
    let text_call = |function: Library, data_type: DataType| Ok(library(function, vec![text(0)?], data_type));
    let first = arguments[0].clone();
    match name {
        "ARRAY_DISTINCT" => {
            let data_type = list_of(element_type(&first, name)?);
            Ok(library(Library::ArrayDistinct, vec![first], data_type))
        }
        "DECODE" => match constant_text(&arguments[1], 1, "the format")? {
            format if format.eq_ignore_ascii_case("base64") => text_call(Library::FromBase64, DataType::Binary),
            _ => Err(CallError::at(1, "DECODE only supports the format 'base64'")),
        },
        "FROM_BASE64" => Ok(text_call(Library::FromBase64, DataType::Binary)?.cast_to(&DataType::Utf8)),
        "JSON" => text_call(Library::Json, DataType::Utf8),
        "JSON_EXISTS" => {
            let steps = json_path::parse_argument(&arguments[1], name)?;
            text_call(Library::JsonExists(steps), DataType::Boolean)
        }
        "JSON_STRING" if first.data_type == INTERVAL => Err(CallError::at(
            0,
            "JSON does not support INTERVAL; convert it to a number with TIMESTAMPDIFF",
        )),
        "JSON_STRING" if first.data_type == DataType::Null => Ok(Expr::null(DataType::Utf8)),
        "JSON_STRING" => Ok(library(Library::JsonString, vec![first], DataType::Utf8)),
        "MAP_KEYS" => text_call(Library::MapKeys, list_of(DataType::Utf8)),
        "MAP_VALUES" => text_call(Library::MapValues, list_of(DataType::Utf8)),
        "PARSE_URL" => match (UrlPart::named(&arguments[1])?, arguments.len()) {
            (part, 2) => text_call(Library::ParseUrl(part), DataType::Utf8),
            (UrlPart::Query, _) => {
                let function = Library::ParseUrl(UrlPart::Query);
                Ok(library(function, vec![text(0)?, text(2)?], DataType::Utf8))
            }
            _ => Err(CallError::at(
                2,
                "a parameter name is only allowed with the URL part 'QUERY'",
            )),
        },
        "STR_TO_MAP" => {
            let function = Library::StrToMap(delimiter(arguments, 1, ",")?, delimiter(arguments, 2, "=")?);
            text_call(function, DataType::Utf8)
        }
        "TO_BASE64" => {
            let bytes = match first.data_type {
                DataType::Binary => first,
                _ => text(0)?.cast_to(&DataType::Binary),
            };
            Ok(library(Library::ToBase64, vec![bytes], DataType::Utf8))
        }
        "URL_DECODE" => text_call(Library::UrlDecode, DataType::Utf8),
        _ => text_call(Library::UrlEncode, DataType::Utf8),
    }
}

fn delimiter(arguments: &[Expr], index: usize, default: &str) -> Result<Matcher, CallError> {
    let pattern = match arguments.get(index) {
        Some(argument) => constant_text(argument, index, "a delimiter of STR_TO_MAP")?,
        None => default.to_owned(),
    };
    let matcher = Matcher::regex(&pattern).map_err(|message| CallError::at(index, message))?;
    if matcher.matches("") {
        let message = format!(
            "the delimiter '{pattern}' is a regular expression that matches the empty string; escape special \
             characters, as in '\\|'"
        );
        return Err(CallError::at(index, message));
    }
    Ok(matcher)
}

fn library(function: Library, arguments: Vec<Expr>, data_type: DataType) -> Expr {
    Function::Library(function).apply(arguments, data_type)
}

impl Expr {
    /// [`Library::JsonObject`] or [`Library::JsonArray`] of texts.
    pub(crate) fn json_container(function: Library, texts: Vec<Expr>) -> Expr {
        library(function, texts, DataType::Utf8)
    }

    /// Binds `self -> path`, or `self ->> path` if `is_text` is true. Both return any value as text.
    pub(crate) fn json_member(self, path: Expr, is_text: bool) -> Result<Expr, CallError> {
        // Stored state has the keys and the column names of these calls.
        if !compat::JSON_MEMBERS.applies() {
            let call = |name: &str| Expr::call(name, vec![self.clone(), path.clone()]);
            return match is_text {
                true => call("JSON_VALUE"),
                false => Expr::call("COALESCE", vec![call("JSON_QUERY")?, call("JSON_VALUE")?]),
            };
        }
        let name = if is_text { "->>" } else { "->" };
        let function = Library::JsonText(json_path::parse_argument(&path, name)?);
        let json = ArgumentType::Text.coerce(self, 0, name)?;
        Ok(library(function, vec![json], DataType::Utf8))
    }

    /// Binds `value = ANY(list)`. Unlike ARRAY_CONTAINS, it treats NULLs as IN does.
    pub(crate) fn equals_any(list: Expr, value: Expr) -> Result<Expr, CallError> {
        let contains = Expr::call("ARRAY_CONTAINS", vec![list.clone(), value.clone()])?;
        if !compat::NULL_AWARE_ANY.applies() {
            return Ok(contains);
        }
        let value = value.cast_to(&element_type(&list, "ANY")?);
        Ok(library(Library::EqualsAny, vec![list, value], DataType::Boolean))
    }

    /// Binds `DATE_TRUNC(unit, self, zone)`.
    pub(super) fn truncate_in_zone(self, unit: Unit, zone: &Expr) -> Result<Expr, CallError> {
        // Stored state has the keys and the column names of a round trip through local time.
        if !compat::REPEATED_HOURS.applies() || constant_zone(zone, 2)?.is_some_and(|zone| zone.is_utc()) {
            return self.local_time(zone, 2)?.truncate_to(unit)?.utc_time(zone, 2);
        }
        let time = ArgumentType::Time.coerce(self, 1, "DATE_TRUNC")?;
        let zone = ArgumentType::Text.coerce(zone.clone(), 2, "DATE_TRUNC")?;
        Ok(library(Library::TruncateInZone(unit), vec![time, zone], EVENT_TIME))
    }

    /// Returns the start and the end of the calendar window that contains this TIMESTAMP.
    pub(crate) fn calendar_window(self, unit: Unit, zone: Zone) -> Result<[Expr; 2], CallError> {
        // The open windows of a stored job keep their bounds, so that its later rows and retractions find them.
        if !compat::REPEATED_HOURS.applies() || zone.is_utc() {
            let start = self.into_local_time(zone.clone())?.truncate_to(unit)?;
            let end = start.clone().plus(Expr::literal(Value::BigInt(1)), unit)?;
            return Ok([start.into_utc(zone.clone()), end.into_utc(zone)]);
        }
        let arguments = vec![self, Expr::literal(Value::Text(zone.name().to_owned()))];
        let bounds = [Library::WindowStart(unit), Library::WindowEnd(unit)];
        Ok(bounds.map(|bound| library(bound, arguments.clone(), EVENT_TIME)))
    }

    /// Converts a UTC timestamp to local time in `zone`. `index` is the zone's argument position, for errors.
    pub(crate) fn local_time(self, zone: &Expr, index: usize) -> Result<Expr, CallError> {
        match constant_zone(zone, index)? {
            Some(zone) => self.into_local_time(zone),
            None => self.convert_time_zone(Library::ToLocalTime, zone, index),
        }
    }

    /// Converts a local time in `zone` to a UTC timestamp. `index` is the zone's argument position, for errors.
    pub(in crate::expr) fn utc_time(self, zone: &Expr, index: usize) -> Result<Expr, CallError> {
        match constant_zone(zone, index)? {
            Some(zone) => Ok(self.into_utc(zone)),
            None => self.convert_time_zone(Library::FromLocalTime, zone, index),
        }
    }

    fn convert_time_zone(self, function: Library, zone: &Expr, index: usize) -> Result<Expr, CallError> {
        let time = ArgumentType::Time.coerce(self, 0, "AT TIME ZONE")?;
        let zone = ArgumentType::Text.coerce(zone.clone(), index, "time zone")?;
        let data_type = time.data_type.clone();
        Ok(library(function, vec![time, zone], data_type))
    }

    /// Turns a condition into an assertion: its filter fails the job with `message` if a row does not satisfy it.
    pub(crate) fn with_assertion(self, message: String) -> Expr {
        library(Library::Assert(message), vec![self], DataType::Boolean)
    }

    /// Searches the conjuncts of this condition for an assertion that a row of the batch violates, and returns its
    /// message. Ignores evaluation errors, which the caller has already reported for the whole condition.
    pub(crate) fn failed_assertion(&self, batch: &RecordBatch) -> Option<&str> {
        use arrow_array::cast::AsArray;
        match self.as_call()? {
            (Function::And, parts) => parts.iter().find_map(|part| part.failed_assertion(batch)),
            (Function::Library(Library::Assert(message)), _) => {
                let holds = self.try_evaluate(batch).ok()?;
                (holds.as_boolean().true_count() < batch.num_rows()).then_some(message)
            }
            _ => None,
        }
    }
}

/// Resolves the zone of a string literal. Returns `None` for other expressions.
fn constant_zone(zone: &Expr, index: usize) -> Result<Option<Zone>, CallError> {
    match zone.as_literal() {
        Some(Value::Text(name)) => Zone::new(name)
            .map(Some)
            .map_err(|message| CallError::at(index, message)),
        _ => Ok(None),
    }
}

impl Library {
    pub(in crate::expr) fn sql_name(&self) -> &str {
        match self {
            Library::Scalar(function) => &function.name,
            Library::Numeric(function) => function.sql_name(),
            Library::Assert(_) => "ASSERT",
            Library::JsonObject { .. } => "JSON_OBJECT",
            Library::JsonArray { .. } => "JSON_ARRAY",
            Library::JsonString => "JSON_STRING",
            Library::Json => "JSON",
            Library::JsonExists(_) => "JSON_EXISTS",
            Library::StrToMap(..) => "STR_TO_MAP",
            Library::MapKeys => "MAP_KEYS",
            Library::MapValues => "MAP_VALUES",
            Library::ArrayDistinct => "ARRAY_DISTINCT",
            Library::ParseUrl(_) => "PARSE_URL",
            Library::UrlEncode => "URL_ENCODE",
            Library::UrlDecode => "URL_DECODE",
            Library::ToBase64 => "TO_BASE64",
            Library::FromBase64 => "FROM_BASE64",
            Library::ToLocalTime => "TO_LOCAL_TIME",
            Library::FromLocalTime => "FROM_LOCAL_TIME",
            Library::JsonText(_) => "JSON_TEXT",
            Library::Like { ignore_case: false, .. } => "LIKE",
            Library::Like { ignore_case: true, .. } => "ILIKE",
            Library::EqualsAny => "EQUALS_ANY",
            Library::TruncateInZone(_) => "DATE_TRUNC",
            Library::WindowStart(_) => "WINDOW_START",
            Library::WindowEnd(_) => "WINDOW_END",
        }
    }

    /// The constant texts that are part of the function.
    pub(in crate::expr) fn constants(&self) -> Vec<&str> {
        match self {
            Library::StrToMap(pairs, keys) => vec![&pairs.text, &keys.text],
            Library::ParseUrl(part) => {
                let names = UrlPart::ALL.iter().filter(|(_, entry)| entry == part);
                names.map(|(name, _)| *name).collect()
            }
            _ => Vec::new(),
        }
    }
}
