//! Hints for syntax errors that are caused by keywords of other streaming SQL dialects.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::error::PlanError;

const HINTS: &[(&str, &str)] = &[
    ("EMIT", "remove EMIT: a window emits its row when it closes"),
    (
        "WITHIN",
        "write the time bound as a join condition: ON a.id = b.id AND b.ts BETWEEN a.ts AND a.ts + INTERVAL \
         '1' HOUR",
    ),
    (
        "WINDOW",
        "define windows in FROM with TUMBLE(table, ts, INTERVAL '30' SECOND), HOP or SESSION",
    ),
    (
        "MATCH_RECOGNIZE",
        "write FROM table MATCH_RECOGNIZE (PARTITION BY ... ORDER BY ... MEASURES ... PATTERN (...) DEFINE ...)",
    ),
    ("MULTISET", "use ARRAY<...> for a list of values"),
    (
        "STREAM",
        "declare a stream with CREATE SOURCE name (...) WITH (connector = 'kafka', brokers = 'host:9092', \
         topic = 'orders', format = 'json')",
    ),
    (
        "SUBSCRIBE",
        "use `proffer stream try` to print the rows of a query continuously",
    ),
    (
        "GRACE",
        "to accept late rows, pass lateness => INTERVAL '1' MINUTE to the window",
    ),
    ("PARTITION", "set the key of Kafka records with the sink option `key`"),
    ("ENVELOPE", "for upserts, use CREATE TABLE ... PRIMARY KEY"),
    (
        "CONNECTION",
        "put connection settings in WITH (connector = 'kafka', brokers = 'host:9092', topic = 'orders')",
    ),
    (
        "INCLUDE",
        "read Kafka metadata from the columns kafka_key, kafka_timestamp, kafka_partition and kafka_offset",
    ),
];

/// The number of tokens before an error that are searched for a keyword. An unknown keyword parses as an identifier, so
/// the error is reported at a later token.
const LOOKBEHIND_TOKENS: usize = 4;

/// Appends a hint to a syntax error if a keyword of another dialect shortly precedes it.
pub(super) fn with_dialect_hint(error: PlanError, tokens: &[TokenWithSpan]) -> PlanError {
    let precedes_error = |token: &&TokenWithSpan| token.span.start <= error.at;
    let words = tokens
        .iter()
        .take_while(precedes_error)
        .filter_map(|token| match &token.token {
            Token::Whitespace(_) => None,
            Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_ascii_uppercase()),
            _ => Some(String::new()),
        });
    let words: Vec<String> = words.collect();
    let mut last = words.iter().rev().take(LOOKBEHIND_TOKENS);
    match last.find_map(|word| HINTS.iter().find(|(keyword, _)| keyword == word)) {
        Some((_, hint)) => PlanError::new(error.at, format!("{}; {hint}", error.message)),
        None => error,
    }
}
