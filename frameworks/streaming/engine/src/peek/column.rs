//! Type inference for a column, from sample values.

use std::collections::HashSet;
use std::ops::RangeBounds;

use super::InferredColumn;
use crate::calendar::TimePattern;
use crate::encoding::text;
use crate::timestamp::NANOS_PER_MS;

/// Values that are nested deeper than this are declared as VARCHAR.
pub(super) const DEPTH_MAX: usize = 16;
/// An object with more members than this is a map, not a ROW.
const FIELDS_MAX: usize = 250;
/// The length limit of the SQL text of an inferred ROW type.
const TYPE_BYTES_MAX: usize = 16 << 10;

/// Common spellings of a missing value.
const NULL_MARKERS: [&str; 12] = [
    "N/A", "n/a", "NA", "-", "--", "NULL", "null", "None", "NaN", "\\N", "?", "#N/A",
];

/// Date and time patterns. An ambiguous pattern is paired with its variant in which day and month are swapped. Only a
/// sample with a day above 12 tells the two apart.
const PATTERNS: [(&str, Option<&str>); 22] = [
    ("dd.MM.yyyy", None),
    ("dd.MM.yyyy HH:mm", None),
    ("dd.MM.yyyy HH:mm:ss", None),
    ("dd/MM/yyyy", Some("MM/dd/yyyy")),
    ("MM/dd/yyyy", Some("dd/MM/yyyy")),
    ("dd/MM/yyyy HH:mm", Some("MM/dd/yyyy HH:mm")),
    ("MM/dd/yyyy HH:mm", Some("dd/MM/yyyy HH:mm")),
    ("dd/MM/yyyy HH:mm:ss", Some("MM/dd/yyyy HH:mm:ss")),
    ("MM/dd/yyyy HH:mm:ss", Some("dd/MM/yyyy HH:mm:ss")),
    ("MM/dd/yyyy hh:mm a", None),
    ("yyyy/MM/dd", None),
    ("yyyy/MM/dd HH:mm:ss", None),
    ("dd-MMM-yyyy", None),
    ("dd-MMM-yyyy HH:mm:ss", None),
    ("d MMM yyyy", None),
    ("d MMM yyyy HH:mm", None),
    ("d MMM yyyy HH:mm:ss", None),
    ("MMM d, yyyy HH:mm:ss", None),
    ("MM/dd/yyyy hh:mm:ss a", None),
    ("yyyy/MM/dd HH:mm", None),
    ("MMM d, yyyy", None),
    ("dd/MMM/yyyy:HH:mm:ss Z", None),
];

/// Timestamps from 1900 to 2100, in milliseconds.
const PLAUSIBLE_MS: std::ops::Range<i64> = -2_208_988_800_000..4_133_980_800_000;

/// The notation of a file: its decimal separator and its NULL marker.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Notation {
    /// True if the decimal separator is a comma.
    pub(super) comma: bool,
    pub(super) null: Option<&'static str>,
}

impl Notation {
    /// Infers the notation from all columns.
    pub(super) fn infer(columns: &[Vec<&str>]) -> Notation {
        let count = |test: fn(&str) -> bool| {
            let values = columns.iter().flatten().map(|value| value.trim());
            values.filter(|value| test(value) && !may_be_thousands(value)).count()
        };
        let (commas, points) = (count(has_decimal_comma), count(has_decimal_point));
        let notation = Notation {
            comma: commas > points,
            null: None,
        };
        let typed_column_count = |token: &&&'static str| {
            let candidate = Notation {
                null: Some(token),
                ..notation.clone()
            };
            let columns_with_marker = columns.iter().filter(|values| values.contains(*token));
            columns_with_marker
                .filter(|values| candidate.infer_column("", values).data_type != "VARCHAR")
                .count()
        };
        let best = NULL_MARKERS
            .iter()
            .max_by_key(typed_column_count)
            .filter(|token| typed_column_count(token) > 0);
        Notation {
            null: best.copied(),
            ..notation
        }
    }

    /// The trimmed values that are not missing.
    fn non_null_values<'a>(&self, values: &[&'a str]) -> impl Iterator<Item = &'a str> {
        let values = values.iter().map(|value| value.trim());
        values.filter(|value| !value.is_empty() && Some(*value) != self.null)
    }

    /// Normalizes a number to a decimal point without thousands separators.
    fn number(&self, value: &str) -> String {
        match self.comma {
            true => value.replace('.', "").replace(',', "."),
            false => value.to_owned(),
        }
    }

    /// Infers a column. If it is a VARCHAR only because of a few outliers, adds a comment that quotes the first
    /// outlier.
    pub(super) fn infer_with_comment(&self, name: &str, values: &[&str]) -> InferredColumn {
        const VALUES_MAX: usize = 200;
        let mut column = self.infer_column(name, values);
        if column.data_type == "VARCHAR" && column.comment.is_none() && column.computed.is_empty() {
            let is_text = |value: &&str| self.infer_column("", &[value]).data_type == "VARCHAR";
            let has_digits = |value: &&str| value.bytes().any(|byte| byte.is_ascii_digit());
            let present = self.non_null_values(values).take(VALUES_MAX);
            let (texts, others): (Vec<_>, Vec<_>) = present.partition(|value| !has_digits(value) || is_text(value));
            let data_type = self.infer_column("", &others).data_type;
            let has_outliers = others.len() >= texts.len() && data_type != "VARCHAR";
            if has_outliers && let Some(text) = texts.first() {
                let text: String = text.chars().take(40).collect();
                column.comment = Some(format!("most values are {data_type}, but {text:?} is not"));
            }
        }
        column
    }

    /// Infers a column from its values.
    pub(super) fn infer_column(&self, name: &str, values: &[&str]) -> InferredColumn {
        let present: Vec<&str> = self.non_null_values(values).collect();
        let all =
            |predicate: &dyn Fn(&str) -> bool| !present.is_empty() && present.iter().all(|value| predicate(value));
        let declared = |data_type: &str| InferredColumn::new(name, data_type);
        // A number with a leading zero or plus sign is an identifier, such as a postal code or a phone number.
        let is_canonical = |value: &str| {
            let digits = value.trim_start_matches('-');
            !value.starts_with('+') && (digits.len() == 1 || !digits.starts_with('0') || digits.starts_with("0."))
        };
        if all(&|value| ["true", "false"].iter().any(|word| value.eq_ignore_ascii_case(word))) {
            return declared("BOOLEAN");
        }
        if all(&|value| is_canonical(value) && text::parse_integer(value.as_bytes()).is_some()) {
            return declared("BIGINT");
        }
        if all(&|value| is_canonical(value) && is_long_integer(value)) {
            return declared("DECIMAL(38, 0)");
        }
        let is_number = |value: &str| {
            let number = self.number(value);
            is_canonical(&number)
                && number.bytes().any(|byte| byte.is_ascii_digit())
                && !value.starts_with(['e', 'E'])
                && text::parse_double(number.as_bytes()).is_some()
        };
        if all(&is_number) {
            return declared("DOUBLE");
        }
        if all(&|value| value.len() >= 10 && text::parse_date(value.as_bytes()).is_some()) {
            return declared("DATE");
        }
        if all(&|value| text::parse_timestamp(value.as_bytes()).is_some()) {
            let has_micros = |value: &&str| {
                text::parse_timestamp_nanos(value.as_bytes()).is_some_and(|nanos| nanos % NANOS_PER_MS != 0)
            };
            return InferredColumn {
                out_of_orderness_ms: Some(0),
                ..declared(if present.iter().any(has_micros) {
                    "TIMESTAMP(6)"
                } else {
                    "TIMESTAMP"
                })
            };
        }
        if all(&|value| value.matches(':').count() == 2 && text::parse_time(value.as_bytes()).is_some()) {
            return declared("TIME");
        }
        if let Some(found) = infer_by_pattern(&present) {
            return InferredColumn {
                name: name.to_owned(),
                ..found
            };
        }
        if !name.is_empty() && all(&is_money) {
            let computed = format!(
                "{} AS CAST(REGEXP_REPLACE({}, '[^0-9.-]', '') AS DECIMAL(18, 2))",
                quoted(&format!("{name}_number")),
                quoted(name)
            );
            let ambiguous = format!(
                "{} is read as thousands; if the comma is a decimal one, use DOUBLE and decimal = ','",
                present[0]
            );
            return InferredColumn {
                comment: present
                    .iter()
                    .all(|value| may_be_thousands(value) || !value.contains(['.', ',', '$']))
                    .then_some(ambiguous),
                computed: vec![computed],
                ..declared("VARCHAR")
            };
        }
        declared("VARCHAR")
    }
}

/// Returns true for a common spelling of a missing value.
pub(super) fn is_missing(value: &str) -> bool {
    NULL_MARKERS.contains(&value)
}

fn has_decimal_comma(value: &str) -> bool {
    let (whole, fraction) = value.rsplit_once(',').unwrap_or(("", ""));
    let whole = whole.trim_start_matches('-').replace('.', "");
    is_digits(fraction, 1..) && is_digits(&whole, 1..)
}

/// Returns true if a text has only digits, and its length is in this range.
fn is_digits(text: &str, length: impl RangeBounds<usize>) -> bool {
    length.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns true if the only point or comma may be a thousands separator: `1,234`, but not `0,234` or `1234,567`.
fn may_be_thousands(value: &str) -> bool {
    let parts = value.trim_start_matches('-').split_once([',', '.']);
    parts.is_some_and(|(whole, rest)| is_digits(whole, 1..=3) && !whole.starts_with('0') && is_digits(rest, 3..=3))
}

fn has_decimal_point(value: &str) -> bool {
    value.matches('.').count() == 1 && !value.contains(',') && text::parse_double(value.as_bytes()).is_some()
}

/// Returns true for amounts such as `$1,234.50` or `1,234.50`.
fn is_money(value: &str) -> bool {
    let number = value.trim_matches(|character: char| !character.is_ascii_digit() && character != '-');
    let sign = value.chars().filter(|character| !character.is_ascii()).count() + value.matches('$').count();
    let plain = number.replace(',', "");
    (sign > 0 || number.contains(','))
        && value.len() < number.len() + 5
        && text::parse_double(plain.as_bytes()).is_some()
}

fn infer_by_pattern(values: &[&str]) -> Option<InferredColumn> {
    let parses_all = |pattern: &str| {
        let fits =
            |pattern: &TimePattern, value: &str| pattern.read(value).is_some_and(|time| PLAUSIBLE_MS.contains(&time));
        !values.is_empty()
            && TimePattern::new(pattern).is_ok_and(|pattern| values.iter().all(|value| fits(&pattern, value)))
    };
    for (pattern, other) in PATTERNS {
        // Also try two-digit years, which mean this century.
        let short = pattern.replace("yyyy", "yy");
        let mut candidates = [pattern.to_owned(), short].into_iter();
        let Some(pattern) = candidates.find(|pattern| parses_all(pattern)) else {
            continue;
        };
        let also_parses = |other: &str| parses_all(other) || parses_all(&other.replace("yyyy", "yy"));
        if let Some(other) = other
            && also_parses(other)
        {
            let comment = format!(
                "{} is ambiguous between day first and month first: set pattern.COLUMN = '{pattern}' or '{other}'",
                values[0]
            );
            return Some(InferredColumn {
                comment: Some(comment),
                ..InferredColumn::new("", "VARCHAR")
            });
        }
        let has_time = pattern.contains("mm");
        return Some(InferredColumn {
            out_of_orderness_ms: has_time.then_some(0),
            pattern: Some(pattern),
            ..InferredColumn::new("", if has_time { "TIMESTAMP" } else { "DATE" })
        });
    }
    None
}

/// Returns true for an integer of at most 38 digits. A DOUBLE would keep only the first 15.
pub(super) fn is_long_integer(value: &str) -> bool {
    is_digits(value.strip_prefix('-').unwrap_or(value), 1..=38)
}

/// The SQL type of a value that is nested `depth` levels deep.
#[cfg(any(feature = "avro", feature = "kafka", feature = "parquet"))]
pub(super) fn sql_type(data_type: &crate::batch::DataType, depth: usize) -> String {
    use crate::batch::{DataType, type_name};
    match data_type {
        DataType::List(_) | DataType::Struct(_) if depth >= DEPTH_MAX => "VARCHAR".to_owned(),
        DataType::List(item) => format!("ARRAY<{}>", sql_type(item.data_type(), depth + 1)),
        DataType::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|field| (field.name().as_str(), sql_type(field.data_type(), depth + 1)));
            row_type(fields.collect())
        }
        other => type_name(other),
    }
}

/// The ROW type with these fields, or VARCHAR (holding JSON) if it would be too large or have ambiguous names.
pub(super) fn row_type(fields: Vec<(&str, String)>) -> String {
    let mut names = HashSet::new();
    let is_row = (1..=FIELDS_MAX).contains(&fields.len())
        && fields
            .iter()
            .all(|(name, _)| is_declarable(name) && names.insert(name.to_lowercase()));
    let fields = fields
        .into_iter()
        .map(|(name, data_type)| format!("{} {data_type}", quoted(name)));
    let row = format!("ROW<{}>", fields.collect::<Vec<_>>().join(", "));
    if is_row && row.len() <= TYPE_BYTES_MAX {
        row
    } else {
        "VARCHAR".to_owned()
    }
}

/// Returns true if a script can contain this name. `${` would start a parameter.
pub(super) fn is_declarable(name: &str) -> bool {
    !name.is_empty() && !name.contains("${")
}

/// Keywords that must be quoted when used as names.
const RESERVED: &str = "all and array as between by case cast constraint cross current_catalog current_date \
    current_time current_timestamp current_user distinct else end except exists false from full \
    group having in inner intersect interval into is join lateral left like limit localtime \
    localtimestamp not null on or order right select session_user table then top trim true union \
    when where with";

pub(super) fn is_reserved(name: &str) -> bool {
    RESERVED.split(' ').any(|word| name.eq_ignore_ascii_case(word))
}

/// Quotes a name if SQL requires it.
pub(super) fn quoted(name: &str) -> String {
    let plain = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let is_plain = !name.is_empty()
        && name.chars().all(plain)
        && !name.starts_with(|first: char| first.is_ascii_digit())
        && !is_reserved(name);
    match is_plain {
        true => name.to_owned(),
        false => format!("\"{}\"", name.replace('"', "\"\"")),
    }
}
