//! Glob patterns for the `path` of a file source.
//!
//! Within a component, `*` matches any characters and `?` matches one. `**` as a whole component matches any number of
//! directories. As in a shell, wildcards do not match a leading dot. Symbolic links are followed, except below `**`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

/// The result of expanding a pattern.
#[derive(Debug, Default)]
pub(super) struct GlobMatches {
    /// The paths that exist now.
    pub(super) paths: BTreeSet<PathBuf>,
    /// The first error from listing an existing directory.
    pub(super) error: Option<io::Error>,
}

/// The maximum depth of `**`.
const DEPTH_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pattern {
    root: PathBuf,
    parts: Vec<Segment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Segment {
    Plain(String),
    Wild(String),
    AnyDepth,
}

impl Pattern {
    /// Parses an absolute path or pattern. The error describes the accepted syntax.
    pub(super) fn parse(text: &str) -> Result<Pattern, &'static str> {
        let path = Path::new(text);
        if !path.is_absolute() {
            return Err("an absolute path, optionally with the wildcards *, ? and **");
        }
        let mut parts = Vec::new();
        for component in path.components() {
            match component {
                Component::Normal(name) => {
                    let name = name.to_str().unwrap_or_default();
                    parts.push(match name {
                        "**" => Segment::AnyDepth,
                        _ if name.contains(['*', '?']) => Segment::Wild(name.to_owned()),
                        _ => Segment::Plain(name.to_owned()),
                    });
                }
                Component::RootDir => {}
                _ => return Err("a path without `..`"),
            }
        }
        if !matches!(parts.last(), Some(Segment::Plain(_) | Segment::Wild(_))) {
            return Err("a path that ends with a file name");
        }
        Ok(Pattern {
            root: PathBuf::from("/"),
            parts,
        })
    }

    /// Returns true if it has no wildcards.
    pub(super) fn is_plain(&self) -> bool {
        self.parts.iter().all(|part| matches!(part, Segment::Plain(_)))
    }

    /// Returns true if it could match both a log and its rotated copies, whose names end with a number or a date.
    pub(super) fn may_match_copies(&self) -> bool {
        let Some(Segment::Wild(last)) = self.parts.last() else {
            return false;
        };
        last.ends_with(|c: char| matches!(c, '*' | '?') || c.is_ascii_digit())
    }

    /// The deepest directory that contains all possible matches.
    pub(super) fn directory(&self) -> PathBuf {
        let names = self.parts[..self.parts.len() - 1].iter().map_while(|part| match part {
            Segment::Plain(name) => Some(name),
            Segment::Wild(_) | Segment::AnyDepth => None,
        });
        let mut directory = self.root.clone();
        directory.extend(names);
        directory
    }

    pub(super) fn find(&self) -> GlobMatches {
        let mut found = GlobMatches::default();
        walk(&self.root, &self.parts, &mut found);
        found
    }
}

fn walk(at: &Path, parts: &[Segment], found: &mut GlobMatches) {
    // Plain components need no listing of their directory.
    let plain = parts
        .iter()
        .take_while(|part| matches!(part, Segment::Plain(_)))
        .count();
    let mut path = at.to_path_buf();
    path.extend(parts[..plain].iter().map(|part| match part {
        Segment::Plain(name) => name.as_str(),
        Segment::Wild(_) | Segment::AnyDepth => unreachable!("counted as plain"),
    }));
    match parts[plain..].split_first() {
        None => {
            if path.exists() {
                found.paths.insert(path);
            }
        }
        Some((Segment::AnyDepth, rest)) => descend(&path, rest, DEPTH_MAX, found),
        Some((Segment::Wild(pattern), rest)) => {
            for entry in entries(&path, found) {
                if entry.file_name().to_str().is_some_and(|name| matches(pattern, name)) {
                    walk(&entry.path(), rest, found);
                }
            }
        }
        Some((Segment::Plain(_), _)) => unreachable!("counted as plain"),
    }
}

fn descend(at: &Path, rest: &[Segment], depth: usize, found: &mut GlobMatches) {
    walk(at, rest, found);
    if depth == 0 {
        return;
    }
    for entry in entries(at, found) {
        let hidden = entry.file_name().as_encoded_bytes().first() == Some(&b'.');
        if !hidden && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            descend(&entry.path(), rest, depth - 1, found);
        }
    }
}

/// Lists a directory. A missing one is empty.
fn entries(at: &Path, found: &mut GlobMatches) -> impl Iterator<Item = fs::DirEntry> + use<> {
    let entries = fs::read_dir(at).map_err(|error| {
        if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
            let named = io::Error::new(error.kind(), format!("{}: {error}", at.display()));
            found.error.get_or_insert(named);
        }
    });
    entries.into_iter().flatten().flatten()
}

/// Matches one name against one component's pattern, in time proportional to the product of their lengths.
fn matches(pattern: &str, name: &str) -> bool {
    if name.starts_with('.') && !pattern.starts_with('.') {
        return false;
    }
    let (pattern, name): (Vec<char>, Vec<char>) = (pattern.chars().collect(), name.chars().collect());
    let (mut p, mut n) = (0, 0);
    let mut retry: Option<(usize, usize)> = None;
    while n < name.len() {
        if p < pattern.len() && pattern[p] == '*' {
            retry = Some((p, n));
            p += 1;
        } else if p < pattern.len() && (pattern[p] == '?' || pattern[p] == name[n]) {
            (p, n) = (p + 1, n + 1);
        } else if let Some((star, from)) = retry {
            // Backtrack: the last star consumes one more character.
            retry = Some((star, from + 1));
            (p, n) = (star + 1, from + 1);
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|&c| c == '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_and_question_marks_match_within_a_name() {
        assert!(matches("*.log", "access.log"));
        assert!(matches("a*s?.l*g", "access.log"));
        assert!(!matches("*.log", "access.log.1"));
        assert!(!matches("*", ".hidden"));
        assert!(matches(".*", ".hidden"));
        assert!(matches("**b", "aab"));
    }

    #[test]
    fn patterns_find_what_is_there_now() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_str().unwrap().to_owned();
        for path in [
            "runs/1/access.log",
            "runs/2/access.log",
            "runs/2/stdout",
            "runs/deep/er/access.log",
        ] {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let find = |pattern: &str| {
            let pattern = Pattern::parse(&format!("{root}/{pattern}")).unwrap();
            pattern.find().paths.len()
        };
        assert_eq!(find("runs/*/access.log"), 2);
        assert_eq!(find("runs/1/access.log"), 1);
        assert_eq!(find("runs/3/access.log"), 0);
        assert_eq!(find("**/access.log"), 3);
        assert_eq!(find("runs/**/access.*"), 3);
        assert_eq!(find("nowhere/*/access.*"), 0);
        let directory = |pattern| Pattern::parse(pattern).unwrap().directory();
        assert_eq!(directory("/a/b/*/c"), Path::new("/a/b"));
        assert_eq!(directory("/a/b"), Path::new("/a"));
    }

    #[test]
    fn what_is_no_pattern_is_refused_with_a_reason() {
        for (text, hint) in [
            ("access.log", "absolute"),
            ("/a/../b", "`..`"),
            ("/a/**", "file name"),
            ("/", "file name"),
        ] {
            assert!(Pattern::parse(text).unwrap_err().contains(hint), "{text}");
        }
    }
}
