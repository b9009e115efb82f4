//! Tests of JSON that Mesos accepts beyond the protobuf mapping.

use proffer_proto::json;
use proffer_proto::v1::CommandInfo;

fn shell(value: &str) -> Result<Option<bool>, String> {
    let command = json::decode::<CommandInfo>(format!(r#"{{"shell": {value}}}"#).as_bytes());
    command
        .map(|command| command.shell)
        .map_err(|rejection| rejection.field)
}

#[test]
fn a_boolean_may_be_a_string() {
    for (value, expected) in [
        ("true", true),
        (r#""true""#, true),
        ("false", false),
        (r#""false""#, false),
    ] {
        assert_eq!(shell(value), Ok(Some(expected)), "{value}");
    }
    assert_eq!(shell("null"), Ok(None));
}

#[test]
fn other_values_are_not_booleans() {
    for value in [
        r#""True""#,
        r#""yes""#,
        r#""""#,
        r#""1""#,
        "1",
        "0",
        "-1",
        "1.0",
        "[]",
        "{}",
    ] {
        assert_eq!(shell(value), Err("shell".to_owned()), "{value}");
    }
}
