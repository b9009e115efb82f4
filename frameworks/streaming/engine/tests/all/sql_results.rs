//! Scripts over small files and their expected rows, in `results/`. `published.txt` has introductory scripts from users
//! of other engines.
//!
//! A section has a title, the input files (each after `> NAME`, up to an empty line), the script and, after `----`, the
//! rows of all sinks, each prefixed with its sink's name.

use std::fs;

use crate::sql_run::run;

/// Runs a script with its files in a temporary directory, and returns all rows.
fn result(section: &str, workers: usize) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut rest = section.split_once('\n').unwrap().1;
    while let Some(file) = rest.strip_prefix("> ") {
        let (file, behind) = file.split_once("\n\n").unwrap();
        let (name, text) = file.split_once('\n').unwrap_or((file, ""));
        fs::write(directory.path().join(name), format!("{text}\n").trim_start()).unwrap();
        rest = behind;
    }
    let script = rest.replace("${in}", &directory.path().display().to_string());
    let sinks = run(&script, workers).into_iter();
    let rows = sinks.flat_map(|(sink, rows)| rows.into_iter().map(move |row| format!("{sink} {row}")));
    rows.collect::<Vec<_>>().join("\n")
}

/// One test for each file of `results/`.
macro_rules! results {
    ($($name:ident),* $(,)?) => {$(
        #[test]
        fn $name() {
            check(concat!("results/", stringify!($name), ".txt"));
        }
    )*};
}

results! {
    general,
    language,
    published,
    tables,
    subqueries,
    joins,
    types,
    functions,
    analytics,
}

fn check(file: &str) {
    let mut wrong = Vec::new();
    let text = fs::read_to_string(format!("{}/tests/all/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let sections = text.split("\n====\n");
    for section in sections.filter(|section| !section.trim().is_empty()) {
        let (section, expected) = section.split_once("\n----").unwrap();
        for workers in [1, 3] {
            let found = result(section, workers);
            if found != expected.trim() {
                let title = section.lines().next().unwrap();
                wrong.push(format!(
                    "{title} ({workers} workers)\n{found}\n-- and not\n{}",
                    expected.trim()
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n====\n"));
}
