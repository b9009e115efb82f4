//! Words of other streaming languages, and what is written here in their place.

use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::error::Refusal;

/// What is written for a word that is not known here.
const WORDS: &[(&str, &str)] = &[
    ("EMIT", "leave EMIT out: the row of a window comes when it is over"),
    (
        "WITHIN",
        "how near the times of two rows are is a condition: ON a.id = b.id AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR",
    ),
    (
        "WINDOW",
        "windows stand in FROM: TUMBLE(table, ts, INTERVAL '30' SECOND), HOP and SESSION",
    ),
    (
        "MATCH_RECOGNIZE",
        "there is no pattern matching: LAG and LEAD with OVER compare neighbouring rows, and a program in Rust can match longer patterns",
    ),
    ("MULTISET", "a list of values is an ARRAY<...>"),
    (
        "STREAM",
        "a stream is declared by CREATE SOURCE name (...) WITH (connector = 'kafka', brokers = 'host:9092', topic = 'orders', format = 'json')",
    ),
    (
        "SUBSCRIBE",
        "`proffer stream try` prints the rows of a query as they come",
    ),
    (
        "GRACE",
        "a window takes late rows for longer with lateness => INTERVAL '1' MINUTE",
    ),
    ("PARTITION", "the key of Kafka's records is the option key of a sink"),
    (
        "ENVELOPE",
        "a later row replaces one with the same key in CREATE TABLE ... PRIMARY KEY",
    ),
    (
        "CONNECTION",
        "where rows come from stands in WITH (connector = 'kafka', brokers = 'host:9092', topic = 'orders')",
    ),
    (
        "INCLUDE",
        "what Kafka knows of a record are the columns kafka_key, kafka_timestamp, kafka_partition and kafka_offset",
    ),
];

/// How many tokens before a mistake may be its cause: a word that nobody knows is first taken for a name.
const BACK: usize = 4;

/// Adds to a mistake what would be written in place of a word shortly before it, if that is of another language.
pub(super) fn hinted(refusal: Refusal, tokens: &[TokenWithSpan]) -> Refusal {
    let before = |token: &&TokenWithSpan| place(token.span.start) <= place(refusal.at);
    let words = tokens.iter().take_while(before).filter_map(|token| match &token.token {
        Token::Whitespace(_) => None,
        Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_ascii_uppercase()),
        _ => Some(String::new()),
    });
    let words: Vec<String> = words.collect();
    let last = words.iter().rev().take(BACK);
    let hint = last
        .filter_map(|word| WORDS.iter().find(|(known, _)| known == word))
        .next();
    match hint {
        Some((_, hint)) => Refusal::new(refusal.at, format!("{}; {hint}", refusal.message)),
        None => refusal,
    }
}

fn place(location: Location) -> (u64, u64) {
    (location.line, location.column)
}
