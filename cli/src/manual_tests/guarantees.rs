//! The table of guarantees: its tests exist, and it covers every invariant. `links` checks the files of the checkers.

use super::{read, repository};

const PAGE: &str = "docs/contributing/guarantees.md";

/// Returns true if Rust or Python source code defines a test with this name.
fn defines_test(source: &str, name: &str) -> bool {
    if let Some((before, _)) = source.split_once(&format!("fn {name}(")) {
        let attributes = before.rsplit("\n\n").next().unwrap_or_default();
        return attributes.contains("#[test]") || attributes.contains("#[tokio::test");
    }
    name.starts_with("test_") && source.contains(&format!("\ndef {name}("))
}

#[test]
fn each_named_test_exists() {
    let page = repository().join(PAGE);
    let mut count = 0;
    for link in read(&page).split("[`").skip(1) {
        let (name, rest) = link.split_once("`](").expect("a test's name links to its file");
        let (file, _) = rest.split_once(')').expect("the link is closed");
        let source = read(&page.with_file_name(file));
        assert!(defines_test(&source, name), "{PAGE}: {file} has no test {name}");
        count += 1;
    }
    assert!(count > 50, "found only {count} tests");
}

#[test]
fn each_invariant_has_a_row() {
    let table = read(&repository().join(PAGE));
    let architecture = read(&repository().join("ARCHITECTURE.md"));
    let mut sections = architecture.split("\n## ");
    let invariants = sections.find(|section| section.starts_with("Invariants"));
    let lines = invariants.expect("the section exists").lines();
    let numbers: Vec<u32> = lines.filter_map(|line| line.split_once(". ")?.0.parse().ok()).collect();
    assert!(!numbers.is_empty(), "found no invariant");
    for number in numbers {
        let has_row = [' ', ',']
            .iter()
            .any(|end| table.contains(&format!("| invariant {number}{end}")));
        assert!(has_row, "{PAGE} has no row for invariant {number}");
    }
}
