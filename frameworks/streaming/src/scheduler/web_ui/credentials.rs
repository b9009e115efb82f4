//! Removal of credentials from a SQL script.
//!
//! The script is not parsed. Every `key = value` is checked, so an option that is commented out is hidden too.

use proffer_sdk::HIDDEN;
use proffer_sdk::proto::redact;

/// Hides passwords, JAAS configurations and HTTP headers, and the user info and query of URLs. The script may be
/// truncated.
pub(super) fn hide(script: &str) -> String {
    let (mut shown, mut rest) = (String::new(), script);
    while let Some((before, after)) = rest.split_once('=') {
        let key = last_word(before).replace(['\'', '"', '`'], "").to_ascii_lowercase();
        let is_url = key == "url" || key.ends_with(".url");
        let is_secret = ["password", "secret", "jaas", "headers."]
            .iter()
            .any(|part| key.contains(part));
        // A `_file` or `_env` option only names a file or a variable, so it is shown. A header is always hidden,
        // because it holds the value itself, even if its name has such a suffix.
        let is_reference = (key.ends_with("_file") || key.ends_with("_env")) && !key.contains("headers.");
        shown.extend([before, "="]);
        rest = after;
        if !is_url && (!is_secret || is_reference) {
            continue;
        }
        let value = skip_comments(after);
        let Some((content, following)) = split_literal(value) else {
            continue;
        };
        let content = match content {
            Some(url) if is_url => redact::uri(url),
            _ => HIDDEN.to_owned(),
        };
        shown.extend([&after[..after.len() - value.len()], "'", &content, "'"]);
        rest = following;
    }
    shown + rest
}

/// Returns the last word of `text`, without the comments that follow it.
fn last_word(mut text: &str) -> &str {
    loop {
        let trimmed = text.trim_end();
        let line = trimmed.rfind('\n').map_or(0, |end| end + 1);
        let has_line_break = text[trimmed.len()..].contains('\n');
        let comment = match trimmed.ends_with("*/") {
            true => trimmed.rfind("/*"),
            false => trimmed[line..]
                .find("--")
                .filter(|_| has_line_break)
                .map(|start| line + start),
        };
        let Some(start) = comment else {
            let mut words = trimmed.rsplit(|character: char| character.is_whitespace() || "(,".contains(character));
            return words.next().unwrap_or_default();
        };
        text = &text[..start];
    }
}

fn skip_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let end = match text.get(..2) {
            Some("--") => "\n",
            Some("/*") => "*/",
            _ => return text,
        };
        text = text[2..].split_once(end).map_or("", |(_, rest)| rest);
    }
}

/// Splits off a leading string or number. Returns the content of a complete string, and the text after the literal.
fn split_literal(text: &str) -> Option<(Option<&str>, &str)> {
    let quote = text.chars().next()?;
    if quote.is_ascii_digit() {
        let is_part = |character: char| character.is_ascii_alphanumeric() || character == '.';
        return Some((None, text.trim_start_matches(is_part)));
    }
    if !matches!(quote, '\'' | '"') {
        return None;
    }
    // A doubled quote is part of the string.
    let mut rest = text;
    while let Some(inside) = rest.strip_prefix(quote) {
        let Some((_, after)) = inside.split_once(quote) else {
            return Some((None, ""));
        };
        rest = after;
    }
    Some((Some(&text[1..text.len() - rest.len() - 1]), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SCRIPT: &str = "CREATE SOURCE a (password VARCHAR) WITH (sasl.user = 'ada', SASL.Password='§''§, x = §',
        -- don't use: sasl.password = '§'
        'properties.sasl.jaas.config' = 'Module required username=\"a\" password=\"§\";',
        sasl.password /* a, b */ -- c
          = /* d */ '§', headers.X-Key = 4711, url = 'http://ada:§@host/in?key=§', sasl.password_file = '/run/p');
        SELECT password FROM a WHERE kind = 'x' AND a.password = b.password;";

    #[test]
    fn only_credentials_are_hidden() {
        let expected = "CREATE SOURCE a (password VARCHAR) WITH (sasl.user = 'ada', SASL.Password='hidden',
        -- don't use: sasl.password = 'hidden'
        'properties.sasl.jaas.config' = 'hidden',
        sasl.password /* a, b */ -- c
          = /* d */ 'hidden', headers.X-Key = 'hidden', url = 'http://host/in', sasl.password_file = '/run/p');
        SELECT password FROM a WHERE kind = 'x' AND a.password = b.password;";
        assert_eq!(hide(SCRIPT), expected);
        assert_eq!(
            hide(r#"("headers"."X-Key" = '§')"#),
            r#"("headers"."X-Key" = 'hidden')"#
        );
    }

    #[test]
    fn a_header_is_hidden_whatever_its_name() {
        assert_eq!(
            hide("(headers.x_env = '§', headers.key_file = '§', headers_env.x = 'NAME', password_env = 'NAME')"),
            "(headers.x_env = 'hidden', headers.key_file = 'hidden', headers_env.x = 'NAME', password_env = 'NAME')"
        );
    }

    #[test]
    fn a_truncated_script_shows_no_part_of_a_credential() {
        for (end, _) in SCRIPT.char_indices() {
            let shown = hide(&SCRIPT[..end]);
            assert!(!shown.contains('§'), "{shown}");
        }
    }

    proptest! {
        #[test]
        fn any_password_is_hidden_and_any_text_is_accepted(
            password in "[§'\"=,)\n*/ -]{0,12}",
            rest in "(url|password|=|'|\"|--|/\\*|\\*/|\n|é|1| ){0,20}",
        ) {
            let script = format!("(sasl.password = '{}') {rest}", password.replace('\'', "''"));
            prop_assert!(hide(&script).starts_with("(sasl.password = 'hidden') "));
        }
    }
}
