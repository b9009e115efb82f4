//! JSON entry points for the targets in `tests/fuzz`.

use serde_json::Value;

use super::json_nested::{Kind, Node};
use super::json_path::{self, Step};

/// Parses JSON with the scanner. A number that is out of range becomes `null`.
pub fn parse(text: &str) -> Option<Value> {
    Node::parse(text).as_ref().map(value)
}

/// Returns the scalar or the container at a path, as `JSON_VALUE` and `JSON_QUERY` do.
pub fn find(text: &str, steps: &[Step], is_container: bool) -> Option<String> {
    let mut found = String::new();
    let wanted = if is_container {
        json_path::Accept::Container
    } else {
        json_path::Accept::Scalar
    };
    json_path::json_value(text, steps, wanted, &mut found).map(|()| found)
}

fn value(node: &Node<'_>) -> Value {
    match &node.kind {
        Kind::Null | Kind::Literal => node.text.parse().unwrap_or_default(),
        Kind::Text(text) => Value::from(&**text),
        Kind::List(elements) => elements.iter().map(value).collect(),
        Kind::Object(members) => members.iter().map(|(name, node)| (&**name, value(node))).collect(),
    }
}
