//! The manual's index of the built-in functions. Each must be described on a page about SQL.

use proffer_skip::manual::{anchor, assert_is_current, repository};

use super::{aggregate_function, over};
use crate::expr::{describe_signature, function_names};

const INTRODUCTION: &str = "# SQL functions

This index lists all built-in functions of streaming SQL. The signature is given if it is fixed.

```sql
SELECT UPPER('vienna') AS city, ROUND(2.567, 2) AS price;  -- VIENNA, 2.57
```
";

/// The functions whose arguments are separated by keywords, so that their signature would mislead.
const WITH_KEYWORDS: [&str; 2] = ["POSITION", "TRIM"];

/// The heading of each kind of function, its names, and the pages that may describe them, in order of preference.
fn kinds() -> [(&'static str, Vec<&'static str>, &'static [&'static str]); 3] {
    [
        (
            "Scalar functions",
            function_names(),
            &["sql-expressions.md", "sql-windows.md", "sql.md"],
        ),
        ("Aggregates", aggregate_function::NAMES.to_vec(), &["sql-groups.md"]),
        ("Window functions", over::NAMES.to_vec(), &["sql-windows.md"]),
    ]
}

/// Returns a link to the first section with a code span that begins with the function.
fn link(name: &str, page: &str) -> Option<String> {
    let text = std::fs::read_to_string(repository().join("docs/reference/streaming").join(page)).unwrap();
    let (spans, mut heading) = (["`", "(", "["].map(|next| format!("`{name}{next}")), "");
    text.lines().find(|line| {
        if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        }
        spans.iter().any(|span| line.contains(span))
    })?;
    Some(format!("[{heading}]({page}#{})", anchor(heading)))
}

#[test]
fn the_index_of_functions_is_current() {
    let mut index = INTRODUCTION.to_owned();
    let mut undescribed = Vec::new();
    for (heading, mut names, pages) in kinds() {
        index += &format!("\n## {heading}\n\n| function | signature | described in |\n|---|---|---|\n");
        names.sort_unstable();
        for name in names {
            let (signature, first_name) = describe_signature(name)
                .filter(|_| !WITH_KEYWORDS.contains(&name))
                .unwrap_or((String::new(), name));
            let description = match pages.iter().find_map(|page| link(name, page)) {
                Some(link) => link,
                None if first_name != name => format!("another name for `{first_name}`"),
                None => {
                    undescribed.push(name);
                    continue;
                }
            };
            index += &format!("| `{name}` | {signature} | {description} |\n");
        }
    }
    assert!(undescribed.is_empty(), "the manual does not describe {undescribed:?}");
    assert_is_current("reference/streaming/sql-functions.md", "--lib function_index", &index);
}
