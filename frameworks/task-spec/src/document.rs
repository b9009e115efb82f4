//! Parsing of a specification file: as JSON if it starts like JSON, and otherwise as YAML.

use proffer_proto::{Rejection, expansion};
use proffer_sdk::yaml::{self, YamlError};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, de};
use serde_json::Value;
use serde_yaml_ng::Deserializer as YamlDeserializer;

const ACCEPTED: &str = "one service in YAML or JSON";

/// A parsed document.
#[derive(Clone, Debug)]
pub struct Document<'a> {
    pub value: Value,
    /// The source text, if it is YAML.
    yaml: Option<&'a str>,
}

impl<'a> Document<'a> {
    /// Parses the specification of a service.
    pub fn parse(text: &'a str) -> Result<Self, Rejection> {
        Self::parse_expecting(text, ACCEPTED)
    }

    /// Parses one document. A rejection names `accepted` as the expected content.
    pub fn parse_expecting(text: &'a str, accepted: &str) -> Result<Self, Rejection> {
        let json = |text| serde_json::from_str(text).map(|value| Self { value, yaml: None });
        let document = parse_as(text, accepted, json, |text| {
            yaml::from_str(text).map(|value| Self {
                value,
                yaml: Some(text),
            })
        });
        match &document {
            Ok(document) => reject_foreign(&document.value)?,
            // A Kubernetes manifest often has several documents.
            Err(_) => parse_stream(text, |_| false)
                .iter()
                .flatten()
                .try_for_each(reject_foreign)?,
        }
        document
    }

    /// Converts numbers and booleans in `env`, `labels` and `array` to their source text, such as `1.10` rather than
    /// 1.1. This works only for YAML.
    pub fn with_source_text(mut self) -> Value {
        if let Some(text) = self.yaml {
            restore_source_text(&mut self.value, YamlDeserializer::from_str(text));
        }
        self.value
    }
}

/// Parses a stream of YAML documents or JSON values. The documents that `needs_source_text` selects are converted as by
/// [`Document::with_source_text`].
pub fn parse_all(text: &str, needs_source_text: impl Fn(&Value) -> bool) -> Result<Vec<Value>, Rejection> {
    let values = parse_stream(text, needs_source_text)?;
    values.iter().try_for_each(reject_foreign)?;
    Ok(values)
}

fn parse_stream(text: &str, needs_source_text: impl Fn(&Value) -> bool) -> Result<Vec<Value>, Rejection> {
    // In concatenated files, each document can have a byte order mark.
    let text = text.replace("\n\u{feff}", "\n");
    let json = |text| serde_json::Deserializer::from_str(text).into_iter().collect();
    parse_as(&text, "services in YAML or JSON", json, |text| {
        yaml::check_limits(text)?;
        let documents = || YamlDeserializer::from_str(text);
        let values: Result<Vec<Value>, _> = documents().map(Value::deserialize).collect();
        let mut values = values.map_err(|error| YamlError::Invalid {
            message: error.to_string(),
            line: None,
        })?;
        for ((value, source), keys) in values.iter_mut().zip(documents()).zip(documents()) {
            // Without a separator, two services would silently merge into one.
            if value.get("id").is_some() && SingleId::deserialize(keys).is_err() {
                let problem = format!("has `id` twice in the document of {}", value["id"]);
                return Err(Rejection::new("", problem, "a line `---` between two services").into());
            }
            if needs_source_text(value) {
                restore_source_text(value, source);
            }
        }
        Ok(values)
    })
}

/// Rejects the file of another orchestrator as a whole, because a list of its unknown fields would not help.
fn reject_foreign(value: &Value) -> Result<(), Rejection> {
    let is_own = ["id", "command", "argv", "image", "steps"]
        .iter()
        .any(|field| value.get(field).is_some());
    let (field, format) = if is_own {
        return Ok(());
    } else if value["apiVersion"].is_string() && value["kind"].is_string() {
        ("apiVersion", "Kubernetes manifest")
    } else if value["services"].is_object() {
        ("services", "Docker Compose file")
    } else {
        return Ok(());
    };
    let problem = format!("shows that this is a {format}, which Proffer does not read");
    let accepted = "a specification with fields such as `image`, `env`, `cpus` and `mem`; \
                    docs/guides/deploy-your-application.md has examples";
    Err(Rejection::new(field, problem, accepted))
}

/// A map that fails to parse if it has the key `id` twice.
#[derive(Deserialize)]
struct SingleId {
    #[serde(rename = "id")]
    _id: IgnoredAny,
}

/// Parses a text with the parser for its format.
fn parse_as<'a, T>(
    text: &'a str,
    accepted: &str,
    parse_json: impl FnOnce(&'a str) -> serde_json::Result<T>,
    parse_yaml: impl FnOnce(&'a str) -> Result<T, YamlError>,
) -> Result<T, Rejection> {
    // Some editors write a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let after_bracket = text.trim_start().strip_prefix(['{', '[']);
    let reject = |problem: String| Rejection::new("", problem, accepted);
    if after_bracket.is_some() {
        expansion::check_json(text.as_bytes())?;
    }
    let json = match after_bracket.map(|_| parse_json(text)) {
        Some(Ok(parsed)) => return Ok(parsed),
        // The JSON text contains a comment. Do not fall back to YAML, which would read the comment as part of the
        // next key.
        Some(Err(error)) if is_comment(text, &error) => {
            return Err(reject(format!("is not valid JSON: comments are not allowed ({error})")));
        }
        Some(Err(error)) => Some(error),
        None => None,
    };
    let error = match parse_yaml(text) {
        Ok(parsed) => return Ok(parsed),
        Err(YamlError::Limit(rejection)) => return Err(rejection),
        Err(error) => error,
    };
    // Both parsers failed. Report the JSON error only if the text looks like JSON: YAML has braces and brackets
    // too, but usually with unquoted keys.
    let is_json = after_bracket.is_some_and(|after_bracket| after_bracket.trim_start().starts_with(['"', '{', '[']));
    Err(reject(match json.filter(|_| is_json) {
        Some(error) => format!("is not JSON ({error})"),
        None if text.trim_start().starts_with('/') => {
            "starts with a `//` or `/*` comment, which neither JSON nor YAML supports".to_owned()
        }
        None => format!("is not YAML ({error})"),
    }))
}

fn restore_source_text(value: &mut Value, source: YamlDeserializer<'_>) {
    let mut restored = value.clone();
    let restorer = SourceTextRestorer {
        value: &mut restored,
        is_text: false,
    };
    if restorer.deserialize(source).is_ok() {
        *value = restored;
    }
}

/// Returns true if the JSON error is at the start of a `//` or `/*` comment.
fn is_comment(text: &str, error: &serde_json::Error) -> bool {
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let at = error.column().saturating_sub(1);
    let rest = line.as_bytes().get(at..).unwrap_or_default();
    rest.starts_with(b"//") || rest.starts_with(b"/*")
}

/// Deserializes the YAML source a second time while walking the already parsed value, and replaces the numbers and
/// booleans in `env`, `labels` and `array` by their source text.
struct SourceTextRestorer<'v> {
    value: &'v mut Value,
    /// True inside one of these fields.
    is_text: bool,
}

impl<'de> DeserializeSeed<'de> for SourceTextRestorer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.value {
            Value::Object(_) => deserializer.deserialize_map(self),
            Value::Array(_) => deserializer.deserialize_seq(self),
            Value::Number(_) | Value::Bool(_) if self.is_text => {
                *self.value = String::deserialize(deserializer)?.into();
                Ok(())
            }
            _ => IgnoredAny::deserialize(deserializer).map(drop),
        }
    }
}

impl<'de> Visitor<'de> for SourceTextRestorer<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("the same structure as in the first pass")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            let is_text = self.is_text || matches!(name.as_str(), "env" | "labels" | "array");
            let value = self.value.get_mut(&name);
            let value = value.ok_or_else(|| de::Error::custom("a key that the first pass did not see"))?;
            map.next_value_seed(SourceTextRestorer { value, is_text })?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        for value in self.value.as_array_mut().into_iter().flatten() {
            let is_text = self.is_text;
            elements.next_element_seed(SourceTextRestorer { value, is_text })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_is_read_as_json_and_all_else_as_yaml() {
        let long = "k".repeat(2_000);
        for (text, value) in [
            (r#"{"a": "Hallo \ud83d\ude80"}"#.to_owned(), json!({"a": "Hallo 🚀"})),
            (
                format!("\n {{\"{long}\": \"\u{7f}\"}}"),
                json!({long.clone(): "\u{7f}"}),
            ),
            ("\u{feff}{\"a\": 1}".to_owned(), json!({"a": 1})),
            ("{a: 1, b: [x]}".to_owned(), json!({"a": 1, "b": ["x"]})),
            ("{\"a\": 1,} # a comment".to_owned(), json!({"a": 1})),
            ("a: 1".to_owned(), json!({"a": 1})),
        ] {
            assert_eq!(Document::parse(&text).unwrap().value, value, "{text}");
        }
    }

    #[test]
    fn syntax_errors_come_from_the_likely_format() {
        for (text, problem) in [
            (
                "{\n  \"id\": \"x\"\n  \"command\": \"y\"\n}",
                "is not JSON (expected `,` or `}` at line 3",
            ),
            ("// web\n{\"id\": \"x\"}", "starts with a `//` or `/*` comment"),
            ("{\n  // web\n  \"id\": \"x\"}", "comments are not allowed"),
            ("{\"id\": \"x\", /* web */ \"a\": 1}", "comments are not allowed"),
            ("{id: x", "is not YAML"),
            ("a: b: c", "is not YAML"),
            (&"[".repeat(50_000), "too many levels"),
            (&"{\"apps\": [".repeat(5_000), "too many levels"),
        ] {
            let rejection = Document::parse(text).unwrap_err();
            assert!(rejection.problem.contains(problem), "{text}: {rejection}");
        }
    }

    #[test]
    fn the_file_of_another_orchestrator_gets_one_message() {
        for (text, format) in [
            ("version: '3'\nservices: {web: {image: nginx}}", "Docker Compose"),
            ("apiVersion: apps/v1\nkind: Deployment", "Kubernetes"),
        ] {
            let twice = format!("{text}\n---\n{text}");
            let rejection = parse_all(&twice, |_| false).unwrap_err();
            assert!(rejection.problem.contains(format), "{rejection}");
            assert_eq!(Document::parse(text).unwrap_err(), rejection);
            assert_eq!(Document::parse(&twice).unwrap_err(), rejection);
        }
    }

    #[test]
    fn yaml_strings_are_preserved() {
        let text = "apps:\n- mem: 1.50\n  env: {A: 1.10, B: 12e5, C: 0x1F, D: True, E: x, F: {secret: 1}, G: }";
        let value = Document::parse(text).unwrap().with_source_text();
        let env =
            json!({"A": "1.10", "B": "12e5", "C": "0x1F", "D": "True", "E": "x", "F": {"secret": "1"}, "G": null});
        assert_eq!(value, json!({"apps": [{"mem": 1.5, "env": env}]}));
    }
}
