//! Glob patterns for the `path` of a file source.
//!
//! Within a component, `*` matches any characters and `?` matches one. `**` as a whole component matches any number of
//! directories. Wildcards do not match [hidden](is_hidden) names, unless the component spells out what hides them.
//! Symbolic links are followed, except below `**`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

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
    /// `/`, after the drive or share if the path has one.
    root: PathBuf,
    segments: Vec<Segment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Segment {
    Literal(String),
    Wildcard(String),
    AnyDepth,
}

impl Pattern {
    /// Parses an absolute path or pattern. The error describes the accepted syntax.
    pub(super) fn parse(text: &str) -> Result<Pattern, &'static str> {
        let path = Path::new(text);
        // `is_absolute` would make a client on Windows reject the paths of its cluster.
        if !path.has_root() {
            return Err("an absolute path or s3://BUCKET/PREFIX, optionally with the wildcards *, ? and **");
        }
        let (mut root, mut segments) = (PathBuf::new(), Vec::new());
        for component in path.components() {
            match component {
                Component::Normal(name) => {
                    let name = name.to_str().unwrap_or_default();
                    segments.push(match name {
                        "**" => Segment::AnyDepth,
                        _ if name.contains(['*', '?']) => Segment::Wildcard(name.to_owned()),
                        _ => Segment::Literal(name.to_owned()),
                    });
                }
                Component::Prefix(_) | Component::RootDir => root.push(component),
                _ => return Err("a path without `..`"),
            }
        }
        if !matches!(segments.last(), Some(Segment::Literal(_) | Segment::Wildcard(_))) {
            return Err("a path that ends with a file name");
        }
        Ok(Pattern { root, segments })
    }

    /// Returns true if the pattern has no wildcards.
    pub(super) fn is_literal(&self) -> bool {
        self.segments
            .iter()
            .all(|segment| matches!(segment, Segment::Literal(_)))
    }

    /// Returns true if the pattern could match both a log and its rotated copies, whose names end with a number or a
    /// date.
    pub(super) fn may_match_rotated_logs(&self) -> bool {
        let Some(Segment::Wildcard(last)) = self.segments.last() else {
            return false;
        };
        last.ends_with(|c: char| matches!(c, '*' | '?') || c.is_ascii_digit())
    }

    /// The deepest directory that contains all possible matches.
    pub(super) fn directory(&self) -> PathBuf {
        let names = self.segments[..self.segments.len() - 1]
            .iter()
            .map_while(|segment| match segment {
                Segment::Literal(name) => Some(name),
                Segment::Wildcard(_) | Segment::AnyDepth => None,
            });
        let mut directory = self.root.clone();
        directory.extend(names);
        directory
    }

    /// Returns true if the pattern matches the key of an object, whose components are separated by slashes.
    #[cfg(feature = "s3")]
    pub(super) fn matches_key(&self, key: &str) -> bool {
        let names: Vec<&str> = key.split('/').collect();
        // Element `n` is true if the segments so far match the first `n` names.
        let mut matched: Vec<bool> = (0..=names.len()).map(|n| n == 0).collect();
        for segment in &self.segments {
            let mut next = vec![*segment == Segment::AnyDepth && matched[0]];
            for (n, name) in names.iter().enumerate() {
                next.push(match segment {
                    Segment::Literal(literal) => matched[n] && literal == name,
                    Segment::Wildcard(pattern) => matched[n] && matches(pattern, name),
                    Segment::AnyDepth => matched[n + 1] || (next[n] && !is_hidden(name)),
                });
            }
            matched = next;
        }
        matched[names.len()]
    }

    pub(super) fn find(&self) -> GlobMatches {
        let mut result = GlobMatches::default();
        walk(&self.root, &self.segments, &mut result);
        result
    }
}

fn walk(path: &Path, segments: &[Segment], result: &mut GlobMatches) {
    match segments.split_first() {
        None => match fs::metadata(path) {
            Ok(_) => drop(result.paths.insert(path.to_owned())),
            Err(error) => record_error(path, &error, result),
        },
        Some((Segment::Literal(name), rest)) => walk(&path.join(name), rest, result),
        Some((Segment::AnyDepth, rest)) => descend(path, rest, DEPTH_MAX, result),
        Some((Segment::Wildcard(pattern), rest)) => {
            for entry in entries(path, result) {
                if entry.file_name().to_str().is_some_and(|name| matches(pattern, name)) {
                    walk(&entry.path(), rest, result);
                }
            }
        }
    }
}

fn descend(directory: &Path, rest: &[Segment], depth: usize, result: &mut GlobMatches) {
    walk(directory, rest, result);
    if depth == 0 {
        return;
    }
    for entry in entries(directory, result) {
        let hidden = is_hidden(&entry.file_name().to_string_lossy());
        if !hidden && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            descend(&entry.path(), rest, depth - 1, result);
        }
    }
}

/// Lists a directory. A missing one is empty.
fn entries(directory: &Path, result: &mut GlobMatches) -> impl Iterator<Item = fs::DirEntry> + use<> {
    let entries = fs::read_dir(directory).map_err(|error| record_error(directory, &error, result));
    entries.into_iter().flatten().flatten()
}

/// Keeps the first error that may hide a match.
fn record_error(path: &Path, error: &io::Error, result: &mut GlobMatches) {
    if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
        let with_path = io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        result.error.get_or_insert(with_path);
    }
}

/// The suffix of a file that `hadoop fs -put` is still copying.
const COPYING_SUFFIX: &str = "._COPYING_";

/// Returns true for the names under which Spark, Hive and Flink keep metadata and unfinished files, such as `_SUCCESS`
/// and `_temporary`. A partition directory such as `_day=1` is not hidden.
pub(super) fn is_hidden(name: &str) -> bool {
    is_hidden_from("", name)
}

fn is_hidden_from(pattern: &str, name: &str) -> bool {
    let has_prefix = |prefix: char| name.starts_with(prefix) && !pattern.starts_with(prefix);
    has_prefix('.')
        || (has_prefix('_') && !name.contains('='))
        || (name.ends_with(COPYING_SUFFIX) && !pattern.ends_with(COPYING_SUFFIX))
}

/// Matches one name against one component's pattern, in time proportional to the product of their lengths.
fn matches(pattern: &str, name: &str) -> bool {
    if is_hidden_from(pattern, name) {
        return false;
    }
    let (pattern, name): (Vec<char>, Vec<char>) = (pattern.chars().collect(), name.chars().collect());
    let (mut p, mut n) = (0, 0);
    let mut last_star: Option<(usize, usize)> = None;
    while n < name.len() {
        if p < pattern.len() && pattern[p] == '*' {
            last_star = Some((p, n));
            p += 1;
        } else if p < pattern.len() && (pattern[p] == '?' || pattern[p] == name[n]) {
            (p, n) = (p + 1, n + 1);
        } else if let Some((star, name_index)) = last_star {
            // Backtrack: the last star consumes one more character.
            last_star = Some((star, name_index + 1));
            (p, n) = (star + 1, name_index + 1);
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
    fn wildcards_skip_metadata_and_unfinished_files_unless_the_pattern_names_them() {
        for name in ["_SUCCESS", "_temporary", ".a.crc", "a.json._COPYING_"] {
            assert!(!matches("*", name) && !matches("?*", name), "{name}");
        }
        assert!(matches("*", "_day=1") && matches("_*", "_app.log") && matches("*._COPYING_", "a._COPYING_"));
    }

    #[test]
    fn patterns_match_existing_files() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_str().unwrap().to_owned();
        for path in [
            "runs/1/access.log",
            "runs/2/access.log",
            "runs/2/stdout",
            "runs/deep/er/access.log",
            "runs/_temporary/access.log",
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
        assert_eq!(find("runs/_temporary/*"), 1);
        assert_eq!(find("runs/3/access.log"), 0);
        assert_eq!(find("**/access.log"), 3);
        assert_eq!(find("runs/**/access.*"), 3);
        assert_eq!(find("nowhere/*/access.*"), 0);
        let directory = |pattern| Pattern::parse(pattern).unwrap().directory();
        assert_eq!(directory("/a/b/*/c"), Path::new("/a/b"));
        assert_eq!(directory("/a/b"), Path::new("/a"));
    }

    #[test]
    fn invalid_patterns_are_rejected_with_a_reason() {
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
