//! The requests that the pool reads from its client, the program that needs workers: one JSON object per line.

use proffer_proto::rejection::shorten;
use serde_json::{Map, Value};

use crate::spec::Spec;

pub(crate) const LINE_BYTES_MAX: usize = 1 << 20;
const ID_BYTES_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Request {
    /// An invalid specification is still a `start`, because the client expects an `ended` event for its id.
    Start {
        id: String,
        spec: Result<Box<Spec>, String>,
    },
    End {
        id: String,
    },
    Close,
    /// A malformed request, with its error message.
    Invalid(String),
}

impl Request {
    pub(crate) fn parse(line: &[u8]) -> Self {
        parse(line).unwrap_or_else(|problem| Request::Invalid(shorten(problem)))
    }
}

fn parse(line: &[u8]) -> Result<Request, String> {
    let mut fields: Map<String, Value> =
        serde_json::from_slice(line).map_err(|error| format!("the line is not a JSON object: {error}"))?;
    let kind = fields.remove("type").unwrap_or_default();
    let request = match kind.as_str() {
        Some("start") => {
            let id = take_id(&mut fields)?;
            let spec = Spec::parse(fields).map(Box::new).map_err(shorten);
            return Ok(Request::Start { id, spec });
        }
        Some("end") => Request::End {
            id: take_id(&mut fields)?,
        },
        Some("close") => Request::Close,
        _ => return Err(format!("`type` is {kind}; accepted: \"start\", \"end\" or \"close\"")),
    };
    match fields.keys().next() {
        Some(field) => Err(format!("a request of type {kind} has no field {field:?}")),
        None => Ok(request),
    }
}

fn take_id(fields: &mut Map<String, Value>) -> Result<String, String> {
    match fields.remove("id").unwrap_or_default() {
        Value::String(id) if (1..=ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control) => Ok(id),
        other => Err(format!(
            "`id` is {other}; accepted: a string of 1 to {ID_BYTES_MAX} bytes without control characters"
        )),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn start(fields: Value) -> Result<Box<Spec>, String> {
        let mut line = json!({"type": "start", "id": "7", "command": "true", "cpus": 1, "mem": 32});
        for (name, value) in fields.as_object().unwrap() {
            line[name] = value.clone();
        }
        match Request::parse(line.to_string().as_bytes()) {
            Request::Start { spec, .. } => spec,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_line_without_a_valid_type_or_id_is_invalid() {
        for (line, expected) in [
            ("[1]", "not a JSON object"),
            ("{}", "`type` is null"),
            (r#"{"type":"end","id":7}"#, "`id` is 7"),
            (r#"{"type":"start","id":"a\n"}"#, "without control characters"),
            (r#"{"type":"close","id":"7"}"#, "has no field \"id\""),
        ] {
            let request = Request::parse(line.as_bytes());
            assert!(
                matches!(&request, Request::Invalid(message) if message.contains(expected)),
                "{request:?}"
            );
        }
    }

    #[test]
    fn a_rejection_names_the_field() {
        assert!(start(json!({"env": null, "disk": 0, "ports": ["rpc"]})).is_ok());
        assert!(start(json!({"mem": "2GiB", "limits": {"cpus": null}, "resources": {"licenses": 1}})).is_ok());
        for (fields, expected) in [
            (json!({"cpus": 0}), "`cpus`"),
            (json!({"mem": "1g"}), "`mem`"),
            (json!({"disk": 1e300}), "`disk`"),
            (json!({"gpus": 0.5}), "`gpus`"),
            (json!({"memory": 1}), "`memory` is an unknown field"),
            (json!({"argv": ["true"]}), "`argv`"),
            (json!({"command": null}), "`argv`"),
            (json!({"limits": {"mem": 1}}), "`limits.mem`"),
            (json!({"ports": ["a-b", "A_B"]}), "`ports`"),
            (json!({"constraints": [["hostname", "UNIQUE"]]}), "only for services"),
            (
                json!({"volumes": [{"path": "d", "persistent": {"size": 1}}]}),
                "only for services",
            ),
            (json!({"elastic": 1}), "`elastic`"),
            (json!({"stop_signal": "HALT"}), "`stop_signal`"),
            (json!({"kill_grace_seconds": -1}), "`kill_grace_seconds`"),
        ] {
            let message = start(fields).unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<f64>().prop_map(Value::from),
            (-2..2_000).prop_map(Value::from),
            "\\PC{0,6}".prop_map(Value::from),
        ];
        leaf.prop_recursive(2, 8, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                ("cpus|mem|\\PC{0,3}", inner).prop_map(|(name, value)| json!({name: value})),
            ]
        })
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_invalid(line in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(matches!(Request::parse(&line), Request::Invalid(_)));
        }

        #[test]
        fn every_accepted_start_has_a_task_and_a_demand(
            name in "argv|cpus|mem|disk|gpus|limits|env|secrets|ports|image|fetch|files|volumes|attributes|constraints|resources|elastic|stop_signal|kill_grace_seconds",
            value in value(),
        ) {
            if let Ok(spec) = start(json!({name: value})) {
                prop_assert_eq!(spec.task("w").shape().ports.len(), spec.port_names().len());
                prop_assert!(!proffer_sdk::Demand::new().add("*", &spec.shape(), 1).is_empty());
            }
        }
    }
}
