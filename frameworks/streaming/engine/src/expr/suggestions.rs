//! Suggestions for an unknown function name.

/// Functions of other SQL engines, each with its equivalent in this engine.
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
pub(super) fn functions<'a>(name: &str, names: Vec<&'a str>) -> Vec<&'a str> {
    if let Some((_, equivalent)) = EQUIVALENTS.iter().find(|(foreign, _)| *foreign == name) {
        return vec![equivalent];
    }
    let mut similar: Vec<(usize, &str)> = names
        .into_iter()
        .filter_map(|candidate| Some((distance(candidate, name)?, candidate)))
        .collect();
    similar.sort_unstable();
    similar
        .into_iter()
        .take(SUGGESTIONS_MAX)
        .map(|(_, candidate)| candidate)
        .collect()
}

/// Returns a distance between two names, or `None` if they are too different.
fn distance(candidate: &str, name: &str) -> Option<usize> {
    const NAME_BYTES_MAX: usize = 40;
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let edit_distance = strsim::levenshtein(candidate, name);
    if edit_distance <= 1 + name.len() / 5 {
        return Some(edit_distance);
    }

    // A name that only shares a word or a prefix ranks after all likely typos.
    let parts = |text: &str| text.split('_').map(str::to_owned).collect::<Vec<_>>();
    let shared = parts(name)
        .iter()
        .any(|part| part.len() > 2 && parts(candidate).contains(part));
    let is_prefix = candidate.starts_with(name) || name.starts_with(candidate);
    (shared || is_prefix).then_some(NAME_BYTES_MAX + edit_distance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_names_are_suggested() {
        let names = crate::expr::function_names;
        for (name, expected) in [
            ("LOWERCASE", &["LOWER"][..]),
            ("SUBSTRNG", &["SUBSTRING"]),
            ("COALESE", &["COALESCE"]),
            ("STRFTIME", &["DATE_FORMAT"]),
            ("SOUNDEX", &[]),
        ] {
            assert_eq!(
                functions(name, names()).iter().take(1).copied().collect::<Vec<_>>(),
                expected,
                "{name}"
            );
        }
        assert!(functions("REGEXP", names()).len() <= SUGGESTIONS_MAX);
        assert!(functions(&"A".repeat(1 << 20), names()).is_empty());
    }
}
