//! The removal of credentials from a script, before it is stored in a snapshot.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer, Whitespace};

use super::parse::StreamingDialect;

/// Parts of the names of options that hold a credential.
const SECRET_WORDS: [&str; 7] = [
    "password",
    "secret",
    "access_key",
    "access-key",
    "headers.",
    "user-info",
    "jaas",
];
/// It is valid as a password, a header, `USER:PASSWORD` and a JAAS configuration.
const PLACEHOLDER: &str = r#"'hidden:hidden username="hidden" password="hidden"'"#;

/// Returns a script that has the same steps, but no comments, and a placeholder for each credential in a `WITH` clause.
pub(super) fn without_credentials(script: &str) -> Option<String> {
    let tokenize = |dialect: StreamingDialect| Tokenizer::new(&dialect, script).tokenize_with_location().ok();
    let tokens = tokenize(StreamingDialect::Standard).or_else(|| tokenize(StreamingDialect::Legacy))?;
    let mut texts = Texts {
        rest: script,
        at: Location::new(1, 1),
    };
    let mut result = String::with_capacity(script.len());
    let (mut previous, mut is_in_options, mut is_secret) = (&Token::EOF, false, false);
    for TokenWithSpan { token, span } in &tokens {
        let text = texts.up_to(span.end);
        match token {
            Token::Whitespace(Whitespace::SingleLineComment { .. } | Whitespace::MultiLineComment(_)) => {
                result.push('\n');
            }
            Token::Whitespace(_) => result.push_str(text),
            _ if is_in_options && is_secret && *previous == Token::Eq => result.push_str(PLACEHOLDER),
            _ => result.push_str(text),
        }
        match token {
            Token::Whitespace(_) => continue,
            Token::LParen => is_in_options = matches!(previous, Token::Word(word) if word.keyword == Keyword::WITH),
            Token::RParen => is_in_options = false,
            _ => {}
        }
        is_secret = match token {
            Token::LParen | Token::Comma => false,
            _ if *previous == Token::Eq => false,
            // An unquoted name such as `headers.authorization` has several tokens.
            Token::Word(word) if word.value.eq_ignore_ascii_case("headers") => true,
            _ => is_secret || is_secret_option(text),
        };
        previous = token;
    }
    Some(result)
}

fn is_secret_option(name: &str) -> bool {
    let name = name.trim_matches(['\'', '"', '`']).to_ascii_lowercase();
    let is_reference = name.ends_with("_env") || name.ends_with("_file");
    !is_reference && SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Cuts a script into the texts of its tokens.
struct Texts<'a> {
    rest: &'a str,
    at: Location,
}

impl<'a> Texts<'a> {
    fn up_to(&mut self, end: Location) -> &'a str {
        let mut length = 0;
        for character in self.rest.chars() {
            if self.at >= end {
                break;
            }
            length += character.len_utf8();
            self.at = match character {
                '\n' => Location::new(self.at.line + 1, 1),
                _ => Location::new(self.at.line, self.at.column + 1),
            };
        }
        let (text, rest) = self.rest.split_at(length);
        self.rest = rest;
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_credentials_and_comments_are_removed() {
        let script = "-- old: SECRET\nCREATE SINK \"ö\" WITH (user = 'it''s', password = 'SEC''RET', tls = 'true',\r\n\
                      sasl.password='SECRET', password_env = 'PG', headers.authorization = 'SECRET', /* SECRET */\n\
                      'properties.sasl.jaas.config' = 'SECRET', s3.secret_access_key = 12345)\n\
                      AS SELECT * FROM s WHERE (password = 'ä')";
        let expected = script
            .replace("-- old: SECRET\n", "\n")
            .replace("/* SECRET */", "\n")
            .replace("'SEC''RET'", PLACEHOLDER)
            .replace("'SECRET'", PLACEHOLDER)
            .replace("12345", PLACEHOLDER);
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words(&without_credentials(script).unwrap()), words(&expected));
    }
}
