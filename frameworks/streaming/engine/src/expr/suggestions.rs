//! Suggestions for an unknown function name.

/// The equivalents of other engines' functions.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("CHARINDEX", "POSITION"),
    ("COLLECT", "ARRAY_AGG(x)"),
    ("COLLECT_LIST", "ARRAY_AGG(x)"),
    ("COLLECT_SET", "ARRAY_AGG(DISTINCT x)"),
    ("CONVERT", "CAST(... AS ...)"),
    ("COUNT_DISTINCT", "COUNT(DISTINCT x)"),
    (
        "CURRENT_WATERMARK",
        "a sink for late rows, as in TUMBLE(table, ts, INTERVAL '1' MINUTE, late => sink)",
    ),
    ("DATEADD", "TIMESTAMPADD"),
    ("DATE_ADD", "TIMESTAMPADD"),
    (
        "DATE_BIN",
        "TUMBLE(table, ts, INTERVAL '15' MINUTE) in FROM, or DATE_TRUNC('hour', ts)",
    ),
    ("DATE_DIFF", "TIMESTAMPDIFF"),
    ("EARLIEST_BY_OFFSET", "FIRST_VALUE(x)"),
    ("EXPLODE", "FROM t CROSS JOIN UNNEST(t.list) AS u(element)"),
    ("EXTRACTJSONFIELD", "JSON_VALUE(text, '$.path')"),
    ("FORMAT_DATE", "DATE_FORMAT(day, pattern)"),
    ("FORMAT_TIMESTAMP", "DATE_FORMAT(ts, pattern)"),
    ("JSONB_ARRAY_ELEMENTS", "UNNEST(CAST(text AS ARRAY<VARCHAR>)) in FROM"),
    ("JSON_EXTRACT", "JSON_VALUE"),
    ("JSON_EXTRACT_SCALAR", "JSON_VALUE"),
    ("LATEST_BY_OFFSET", "LAST_VALUE(x)"),
    ("LCASE", "LOWER"),
    ("LEN", "LENGTH(x)"),
    ("MZ_NOW", "NOW()"),
    ("NVL", "COALESCE"),
    ("PARSE_DATE", "TO_DATE(text, pattern)"),
    ("PARSE_TIMESTAMP", "TO_TIMESTAMP(text, pattern)"),
    ("STRFTIME", "DATE_FORMAT"),
    ("STRINGTOTIMESTAMP", "TO_TIMESTAMP(text, pattern)"),
    ("STRPOS", "POSITION"),
    ("STR_TO_DATE", "TO_TIMESTAMP"),
    ("TIMESTAMPTOSTRING", "DATE_FORMAT(TO_TIMESTAMP_LTZ(ms, 3), pattern)"),
    (
        "TOPK",
        "ROW_NUMBER() OVER (PARTITION BY ... ORDER BY x DESC) AS n in a subquery, with WHERE n <= 10 in the \
         outer query",
    ),
    ("TO_CHAR", "DATE_FORMAT"),
    ("UCASE", "UPPER"),
];

const SUGGESTIONS_MAX: usize = 5;

/// Returns the equivalent of an unknown function, or the most similar names.
pub(super) fn functions<'a>(name: &str, known: Vec<&'a str>) -> Vec<&'a str> {
    if let Some((_, called)) = EQUIVALENTS.iter().find(|(foreign, _)| *foreign == name) {
        return vec![called];
    }
    let mut near: Vec<(usize, &str)> = known
        .into_iter()
        .filter_map(|known| Some((distance(known, name)?, known)))
        .collect();
    near.sort_unstable();
    near.into_iter().take(SUGGESTIONS_MAX).map(|(_, known)| known).collect()
}

/// Returns a distance between two names, or `None` if they are too different.
fn distance(known: &str, name: &str) -> Option<usize> {
    const LONGEST: usize = 40;
    if name.len() > LONGEST {
        return None;
    }
    let edit_distance = edit_distance(known.as_bytes(), name.as_bytes());
    let parts = |text: &str| text.split('_').map(str::to_owned).collect::<Vec<_>>();
    let shared = parts(name)
        .iter()
        .any(|part| part.len() > 2 && parts(known).contains(part));
    let longer = known.starts_with(name) || name.starts_with(known);
    match edit_distance <= 1 + name.len() / 5 {
        true => Some(edit_distance),
        false => (shared || longer).then_some(LONGEST + edit_distance),
    }
}

fn edit_distance(one: &[u8], other: &[u8]) -> usize {
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (place, letter) in one.iter().enumerate() {
        let mut before = std::mem::replace(&mut row[0], place + 1);
        for (column, wanted) in other.iter().enumerate() {
            let changed = before + usize::from(letter != wanted);
            before = row[column + 1];
            row[column + 1] = changed.min(before + 1).min(row[column] + 1);
        }
    }
    row[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_may_have_been_meant_are_told_and_no_others() {
        let known = crate::expr::function_names;
        for (name, expected) in [
            ("LOWERCASE", &["LOWER"][..]),
            ("SUBSTRNG", &["SUBSTRING"]),
            ("COALESE", &["COALESCE"]),
            ("STRFTIME", &["DATE_FORMAT"]),
            ("SOUNDEX", &[]),
        ] {
            assert_eq!(
                functions(name, known()).iter().take(1).copied().collect::<Vec<_>>(),
                expected,
                "{name}"
            );
        }
        assert!(functions("REGEXP", known()).len() <= SUGGESTIONS_MAX);
        assert!(functions(&"A".repeat(1 << 20), known()).is_empty());
    }
}
