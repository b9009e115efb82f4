//! Tests of the manual. `PROFFER_WRITE_DOCS=1` makes them rewrite the generated pages.

mod commands;
mod constants;
mod contents;
#[cfg(feature = "services")]
mod fields;
mod guarantees;
mod limits;
mod links;
mod openings;
#[cfg(all(feature = "services", feature = "jobs", feature = "streaming"))]
mod settings;

use std::path::Path;

use proffer_skip::manual::{self, repository};

fn read(page: &Path) -> String {
    std::fs::read_to_string(page).unwrap_or_else(|error| panic!("{}: {error}", page.display()))
}

fn assert_is_current(page: &str, content: &str) {
    manual::assert_is_current(page, "--lib manual_tests", content);
}

/// Formats a table row. Outside code spans, `<` would begin an HTML tag.
fn row(cells: &[&str]) -> String {
    let escape = |cell: &&str| {
        let spans = cell.split('`').enumerate();
        let spans = spans.map(|(number, span)| {
            if number % 2 == 0 {
                span.replace('<', "&lt;")
            } else {
                span.to_owned()
            }
        });
        Vec::from_iter(spans).join("`").replace('|', "\\|").replace('\n', " ")
    };
    format!("| {} |\n", Vec::from_iter(cells.iter().map(escape)).join(" | "))
}

fn header(titles: &[&str]) -> String {
    format!("\n{}|{}\n", row(titles), "---|".repeat(titles.len()))
}
