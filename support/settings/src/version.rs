//! The version of this program, with the commit that it was built from.
//!
//! Only a program's `main` asks Git for the commit, so a new commit rebuilds no library.

use std::sync::OnceLock;

#[doc(hidden)]
pub use git_version::git_version;

/// The version without the commit. Clients of the Mesos API get this form, because they parse it as numbers.
pub const NUMBER: &str = env!("CARGO_PKG_VERSION");
/// `git archive` replaces this text with the commit. See `.gitattributes`.
const ARCHIVED_COMMIT: &str = "$Format:%H$";
const COMMIT_DIGITS: usize = 8;

static FULL: OnceLock<String> = OnceLock::new();

/// Records the commit of the calling program. Call it first in `main`.
#[macro_export]
macro_rules! record_commit {
    () => {
        $crate::version::record($crate::version::git_version!(
            args = ["--always", "--abbrev=40", "--exclude=*"],
            fallback = ""
        ))
    };
}

/// See [`record_commit!`].
#[doc(hidden)]
pub fn record(checkout_commit: &str) {
    FULL.get_or_init(|| with_commit([ARCHIVED_COMMIT, checkout_commit]));
}

/// Returns the version with the commit as build metadata, such as `0.1.3+5898703a`, or without it if it is unknown.
pub fn full() -> &'static str {
    FULL.get().map_or(NUMBER, String::as_str)
}

/// Returns the commit, if it is known.
pub fn commit() -> Option<&'static str> {
    full().split_once('+').map(|(_, commit)| commit)
}

/// Uses the first candidate that is a commit. An archive may be unpacked in the checkout of another project.
fn with_commit(candidates: [&str; 2]) -> String {
    let mut prefixes = candidates.into_iter().filter_map(|text| text.get(..COMMIT_DIGITS));
    match prefixes.find(|prefix| prefix.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        Some(commit) => format!("{NUMBER}+{commit}"),
        None => NUMBER.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_is_that_of_the_archive_or_else_of_the_checkout() {
        let (archive, checkout, placeholder) = ("5898703a0c", "2a75d4a1ff", "$Format");
        assert_eq!(with_commit([archive, checkout]), format!("{NUMBER}+5898703a"));
        assert_eq!(with_commit([placeholder, checkout]), format!("{NUMBER}+2a75d4a1"));
        assert_eq!(with_commit([placeholder, ""]), NUMBER);
    }

    #[test]
    fn a_requirement_on_the_first_release_accepts_this_version() {
        let patch = NUMBER.strip_prefix("0.1.");
        assert!(patch.is_some_and(|patch| patch.parse::<u32>().is_ok()), "{NUMBER}");
    }
}
