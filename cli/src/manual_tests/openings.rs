//! The opening of each reference page: what its subject is for, and then an example.

use super::links::list;
use super::{read, repository};

/// Returns true if prose follows the title, and a code block comes before any table and before the second section.
fn begins_with_prose_and_example(page: &str) -> bool {
    let below_title = page.lines().skip_while(|line| !line.starts_with("# ")).skip(1);
    let lines: Vec<&str> = below_title.filter(|line| !line.is_empty()).collect();
    let Some(example) = lines.iter().position(|line| line.trim_start().starts_with("```")) else {
        return false;
    };

    let opening = &lines[..example];
    let has_prose = opening.first().is_some_and(|line| !line.starts_with(['#', '-']));
    let has_table = opening.iter().any(|line| line.starts_with('|'));
    let sections = opening.iter().filter(|line| line.starts_with("## ")).count();
    has_prose && !has_table && sections <= 1
}

#[test]
fn each_reference_page_begins_with_prose_and_an_example() {
    let mut pages = Vec::new();
    list(&repository().join("docs/reference"), true, &mut pages);
    assert!(pages.len() > 50, "found only {} pages", pages.len());

    pages.retain(|page| !page.ends_with("README.md") && !begins_with_prose_and_example(&read(page)));
    assert!(
        pages.is_empty(),
        "these pages must begin with prose and an example: {pages:#?}"
    );
}

#[test]
fn missing_prose_and_late_examples_are_found() {
    for page in [
        "# Title\nProse.\n",
        "# Title\n```\n",
        "# Title\n## Section\nProse.\n```\n",
        "# Title\nProse.\n| table |\n```\n",
        "# Title\nProse.\n## First\n## Second\n```\n",
    ] {
        assert!(!begins_with_prose_and_example(page), "{page}");
    }
}
