//! Test support that all crates share: polling, reference results, generated pages, and reporting of tests that are
//! skipped because the machine lacks a prerequisite.
//!
//! A skipped test returns early and counts as passed, so the skip must be visible. `skip!` prints the reason, and
//! appends it to the file that `PROFFER_SKIPS` names. If `CI` is set, it fails the test unless `allowed.txt` lists the
//! reason.

pub mod bids;
pub mod manual;
pub mod wait;

use std::fmt::Display;
use std::io::Write as _;
use std::sync::Once;
use std::thread;

/// Substrings of the skip reasons that CI accepts, one per line.
const ALLOWED: &str = include_str!("../allowed.txt");

/// Reports why the rest of a test is skipped. It takes `format!` arguments. The test must then return.
#[macro_export]
macro_rules! skip {
    ($($reason:tt)+) => {
        $crate::skip(format_args!($($reason)+))
    };
}

/// See [`skip!`].
///
/// # Panics
/// In CI, if the reason is not a known one.
pub fn skip(reason: impl Display) {
    let reason = reason.to_string().replace('\n', " ");
    static HINT: Once = Once::new();
    let mut text = format!("skipped: {reason} ({})\n", thread::current().name().unwrap_or("a test"));
    HINT.call_once(|| text += "hint: as root, `.ci/run test` installs what is missing and runs the skipped tests\n");
    // The test harness hides `eprintln!` of a test that passes.
    std::io::stderr()
        .write_all(text.as_bytes())
        .expect("standard error is open");
    if let Some(path) = std::env::var_os("PROFFER_SKIPS") {
        let file = std::fs::File::options().append(true).create(true).open(path);
        // A single write, because tests run concurrently.
        let told = file.and_then(|mut file| file.write_all(format!("{reason}\n").as_bytes()));
        told.expect("the file that PROFFER_SKIPS names can be written");
    }
    let in_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false");
    assert!(
        !in_ci || is_allowed(&reason),
        "a test is skipped in CI: {reason}. Let .ci/run install what is missing, or add the reason to tests/skip/allowed.txt"
    );
}

fn is_allowed(reason: &str) -> bool {
    let lines = ALLOWED.lines().map(str::trim);
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .any(|line| reason.contains(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reasons_of_the_list_are_allowed() {
        assert!(!is_allowed("no root") && !is_allowed(""));
        let listed = ALLOWED.lines().find(|line| !line.is_empty() && !line.starts_with('#'));
        assert!(listed.is_some_and(|reason| is_allowed(&format!("a test: {reason}, so it is"))));
    }
}
