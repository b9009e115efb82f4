//! Checks the layering of the core: each folder imports only itself and lower layers.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// From the lowest layer to the highest. Top-level files such as `master.rs` are above all.
const FOLDERS: [&str; 4] = ["state", "allocation", "cluster", "calls"];

#[test]
fn no_import_runs_upwards() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = BTreeSet::new();
    for (level, folder) in FOLDERS.iter().enumerate() {
        let mut files = Vec::new();
        list(&sources.join(folder), folder, &mut files);
        assert!(!files.is_empty(), "{folder} is empty");
        for (name, text) in files {
            let upward = imports(&name, &text).into_iter().filter(|path| {
                let target = path
                    .first()
                    .and_then(|first| FOLDERS.iter().position(|folder| folder == first));
                target.is_none_or(|target| target > level)
            });
            found.extend(upward.map(|path| format!("{name} {}", path.join("::"))));
        }
    }
    assert!(found.is_empty(), "these imports run upwards: {found:#?}");
}

#[test]
fn imports_are_found_wherever_they_stand() {
    let text = r##"
        //! A link to [`crate::calls::nothing`].
        use crate::{state::time::Timestamp, allocation::{self, offers::{Offer, Made}}};
        use super::super::super::cluster::agents as known;
        fn shown() -> &'static str {
            let quote = '"'; // crate::calls::nothing
            let text = "crate::calls::nothing \" crate::calls::nothing";
            crate::calls::kill(r#"crate::calls::nothing"#);
            super::super::gangs::review()
        }
        mod tests { use super::*; mod more { use super::super::super::super::lend; } }
    "##;
    let found = imports("allocation/offers/wire.rs", text);
    let found: Vec<String> = found.iter().map(|path| path.join("::")).collect();
    let expected = [
        "allocation",
        "allocation::gangs",
        "allocation::lend",
        "allocation::offers",
        "calls::kill",
        "cluster::agents",
        "state::time",
    ];
    assert_eq!(found, expected);
}

/// Collects the sources under a folder, with their paths relative to `src`.
fn list(folder: &Path, name: &str, files: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(folder).expect("the folder is there") {
        let path = entry.expect("it can be read").path();
        let name = format!("{name}/{}", path.file_name().unwrap_or_default().to_string_lossy());
        if path.is_dir() {
            list(&path, &name, files);
        } else if name.ends_with(".rs") {
            files.push((name, fs::read_to_string(&path).expect("it is text")));
        }
    }
}

/// Returns the crate paths that a file names, truncated to two segments.
fn imports(name: &str, text: &str) -> BTreeSet<Vec<String>> {
    let tokens = tokens(text);
    let file = name.trim_end_matches(".rs").trim_end_matches("/mod");
    let mut module: Vec<String> = file.split('/').map(str::to_owned).collect();
    // The brace depths of inline modules.
    let (mut depth, mut inner) = (0, Vec::new());
    let mut found = BTreeSet::new();
    for (at, token) in tokens.iter().enumerate() {
        let begins = at == 0 || tokens[at - 1] != "::";
        let goes_on = tokens.get(at + 1).is_some_and(|next| next == "::");
        match token.as_str() {
            "{" => {
                depth += 1;
                if at > 1 && tokens[at - 2] == "mod" {
                    module.push(tokens[at - 1].clone());
                    inner.push(depth);
                }
            }
            "}" => {
                if inner.pop_if(|opened| *opened == depth).is_some() {
                    module.pop();
                }
                depth -= 1;
            }
            "crate" if goes_on => follow(&tokens, at + 2, Vec::new(), &mut found),
            "super" if begins && goes_on => follow(&tokens, at, module.clone(), &mut found),
            _ => {}
        }
    }
    found
}

/// Follows a path from one segment on, into every branch of a group.
fn follow(tokens: &[String], at: usize, mut module: Vec<String>, found: &mut BTreeSet<Vec<String>>) {
    match tokens[at].as_str() {
        "{" => {
            let mut depth = 0;
            for index in at..tokens.len() {
                match tokens[index].as_str() {
                    "{" => depth += 1,
                    "}" => depth -= 1,
                    _ => {}
                }
                if depth == 0 {
                    return;
                }
                if depth == 1 && matches!(tokens[index].as_str(), "{" | ",") && tokens[index + 1] != "}" {
                    follow(tokens, index + 1, module.clone(), found);
                }
            }
            return;
        }
        "super" => {
            module.pop();
        }
        "self" | "*" => {}
        name => module.push(name.to_owned()),
    }
    if tokens.get(at + 1).is_some_and(|next| next == "::") {
        return follow(tokens, at + 2, module, found);
    }
    module.truncate(2);
    found.insert(module);
}

/// Splits a source into tokens, without comments and string literals.
fn tokens(text: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if let Some(raw) = raw_text(rest) {
            raw
        } else if first == '"' {
            quoted(rest, '"')
        } else if first == '\'' && is_character(rest) {
            quoted(rest, '\'')
        } else if first.is_alphanumeric() || first == '_' {
            let word = rest
                .find(|c: char| !c.is_alphanumeric() && c != '_')
                .unwrap_or(rest.len());
            tokens.push(rest[..word].to_owned());
            word
        } else if rest.starts_with("::") {
            tokens.push("::".to_owned());
            2
        } else {
            if !first.is_whitespace() {
                tokens.push(first.to_string());
            }
            first.len_utf8()
        };
        rest = &rest[length..];
    }
    tokens
}

/// Returns the length of the raw string literal at the start, if there is one.
fn raw_text(rest: &str) -> Option<usize> {
    let marks = rest.strip_prefix('r')?;
    let hashes = marks.len() - marks.trim_start_matches('#').len();
    let text = marks[hashes..].strip_prefix('"')?;
    let end = format!("\"{}", "#".repeat(hashes));
    Some(2 + hashes + text.find(&end)? + end.len())
}

fn quoted(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            c if c == quote => return at + 1,
            _ => {}
        }
    }
    rest.len()
}

/// Distinguishes a character literal from a lifetime.
fn is_character(rest: &str) -> bool {
    let mut characters = rest.chars().skip(1);
    characters.next() == Some('\\') || characters.next() == Some('\'')
}
