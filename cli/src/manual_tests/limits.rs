//! The page of limits. In its template, `${UNIT FILE EXPRESSION}` stands for the value of an expression over the constants
//! of a source file, such as `${bytes proto/src/limits.rs CALL_BYTES_MAX}`.

use super::{assert_is_current, constants, read, repository};

const BYTES: [(u64, &str); 4] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1, "bytes")];
const MILLISECONDS: [(u64, &str); 5] = [
    (86_400_000, "days"),
    (3_600_000, "h"),
    (60_000, "min"),
    (1000, "s"),
    (1, "ms"),
];

fn with_commas(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1000), number % 1000),
    }
}

/// Formats a value in the largest unit that divides it.
fn in_units(value: u64, units: &[(u64, &str)]) -> String {
    let unit = units.iter().find(|(size, _)| value.is_multiple_of(*size));
    let (size, name) = unit.expect("the smallest unit is 1");
    format!("{} {name}", with_commas(value / size))
}

fn expand(placeholder: &str) -> String {
    let [unit, file, expression] = Vec::from_iter(placeholder.splitn(3, ' '))[..] else {
        panic!("`{placeholder}` is not UNIT FILE EXPRESSION");
    };
    let value = constants::evaluate(file, expression);
    match unit {
        "count" => with_commas(value),
        "bytes" => in_units(value, &BYTES),
        "time" => in_units(value, &MILLISECONDS),
        _ => panic!("`{placeholder}` has none of the units count, bytes and time"),
    }
}

#[test]
fn the_limits_are_current() {
    let template = read(&repository().join("cli/src/manual_tests/limits.md.in"));
    let mut parts = template.split("${");
    let mut page = parts.next().unwrap().to_owned();
    for part in parts {
        let (placeholder, text) = part.split_once('}').unwrap();
        page += &(expand(placeholder) + text);
    }
    assert_is_current("reference/limits.md", &page);
}
