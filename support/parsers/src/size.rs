//! Parser for sizes in bytes.

const EXPECTED: &str = "expected a size such as 128MiB or 1GB; a plain number means bytes";

/// Parses a size in bytes: `1048576`, `64KiB`, `1.5Gi` (powers of 1024), `1GB` (powers of 1000).
///
/// # Errors
/// A description of the expected syntax. `1G` is rejected as ambiguous between 1GiB and 1GB.
pub fn bytes(text: &str) -> Result<u64, String> {
    let (number, unit) = split_unit(text);
    let unit_bytes = match unit.to_lowercase().as_str() {
        "" | "b" | "byte" | "bytes" => 1,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return Err(ambiguous_unit_hint(text).unwrap_or_else(|| EXPECTED.to_owned())),
    };
    to_bytes(number, unit_bytes).ok_or_else(|| EXPECTED.to_owned())
}

/// Returns the two valid spellings of a size with an ambiguous unit, such as `512M`.
pub fn ambiguous_unit_hint(text: &str) -> Option<String> {
    let (number, unit) = split_unit(text);
    let letter = unit.to_uppercase();
    (matches!(letter.as_str(), "K" | "M" | "G" | "T") && number.parse::<f64>().is_ok())
        .then(|| format!("write {number}{letter}iB (powers of 1024) or {number}{letter}B (powers of 1000)"))
}

fn split_unit(text: &str) -> (&str, &str) {
    let text = text.trim();
    let number_end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(number_end.unwrap_or(text.len()));
    (number, unit.trim_start())
}

fn to_bytes(number: &str, unit_bytes: u64) -> Option<u64> {
    if let Ok(count) = number.parse::<u64>() {
        return count.checked_mul(unit_bytes);
    }
    let bytes = number.parse::<f64>().ok()? * unit_bytes as f64;
    // An `f64` represents all integers up to 2^53 exactly.
    let is_exact = unit_bytes > 1 && bytes < (1_u64 << 53) as f64;
    is_exact.then_some(bytes.round() as u64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn valid_sizes_parse_and_invalid_ones_are_rejected() {
        for (text, size) in [
            ("0", 0),
            ("10737418240", 10 << 30),
            ("12B", 12),
            ("64KiB", 64 << 10),
            ("512Mi", 512 << 20),
            ("128 mib", 128 << 20),
            ("1.5GiB", 3 << 29),
            ("1GB", 1_000_000_000),
            ("2TiB", 2 << 40),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        for bad in [
            "",
            "MiB",
            "-1",
            "1.5",
            "1,5GiB",
            "1e3",
            "99999999999GiB",
            "5 apples",
            "NaN",
            "1GiB2",
            "1.2.3MiB",
        ] {
            assert!(bytes(bad).unwrap_err().starts_with("expected a size such as"), "{bad}");
        }
        assert!(
            bytes("100m")
                .unwrap_err()
                .starts_with("write 100MiB (powers of 1024) or 100MB")
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn parsing_never_panics(text in "[-+0-9a-zA-Z. ]{0,12}|\\PC{0,8}") {
            let _ = bytes(&text);
        }

        #[test]
        fn numbers_alone_are_bytes(size: u64) {
            prop_assert_eq!(bytes(&size.to_string()), Ok(size));
        }
    }
}
