//! Evaluates the numeric constants of the source files, most of which are private to their modules.

use super::{read, repository};

/// Returns the value of a constant, such as `16 << 20` or `Duration::from_secs(60)`. Durations are in milliseconds.
pub(super) fn value(file: &str, name: &str) -> u64 {
    let source = read(&repository().join(file));
    let declaration = format!("const {name}:");
    let [_, rest] = Vec::from_iter(source.split(&declaration))[..] else {
        panic!("{file} does not declare {name} exactly once");
    };
    let definition = rest.split(['=', ';']).nth(1).expect("a constant has a value");
    evaluate(file, definition)
}

/// Evaluates an expression, whose constants are those of `file`.
pub(super) fn evaluate(file: &str, expression: &str) -> u64 {
    let expression = expression.trim();
    // From the lowest precedence to the highest.
    for operators in [&["<<"][..], &["+", "-"], &["*", "/"], &[" as "]] {
        let Some((left, operator, right)) = split_at_last(expression, operators) else {
            continue;
        };
        let left = evaluate(file, left);
        return match operator {
            "<<" => left << evaluate(file, right),
            "+" => left + evaluate(file, right),
            "-" => left - evaluate(file, right),
            "*" => left * evaluate(file, right),
            "/" => left / evaluate(file, right),
            _ => left,
        };
    }
    if let Some((function, argument)) = expression.strip_suffix(')').and_then(|call| call.split_once('(')) {
        let argument = evaluate(file, argument);
        return match function.rsplit("::").next() {
            Some("" | "from_millis") => argument,
            Some("from_secs") => argument * 1000,
            Some("limit_for_share") => proffer_proto::internal::shares::limit_for_share(argument),
            _ => panic!("{file}: cannot evaluate `{expression}`"),
        };
    }
    (expression.replace('_', "").parse()).unwrap_or_else(|_| value(file, expression))
}

/// Splits at the last of the operators that is outside parentheses.
fn split_at_last<'a>(expression: &'a str, operators: &[&'a str]) -> Option<(&'a str, &'a str, &'a str)> {
    let mut depth = 0;
    expression.char_indices().rev().find_map(|(at, character)| {
        depth += i32::from(character == ')') - i32::from(character == '(');
        let (left, rest) = expression.split_at(at);
        let operator = operators
            .iter()
            .find(|operator| depth == 0 && rest.starts_with(**operator))?;
        Some((left, *operator, &rest[operator.len()..]))
    })
}

#[test]
fn operators_have_the_precedence_of_rust() {
    let cases = [
        ("(64 << 10) - 8 - 1", (64 << 10) - 8 - 1),
        ("1 << 2 + 3 * 2", 256),
        ("Duration::from_secs(7 * 60) / 1_000 as u64", 420),
        ("shares::limit_for_share(256)", 585),
    ];
    for (expression, expected) in cases {
        assert_eq!(evaluate("", expression), expected, "{expression}");
    }
}
