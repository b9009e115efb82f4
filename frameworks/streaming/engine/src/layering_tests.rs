//! Checks that the planner depends on neither the connectors nor the runtime.

use std::fs;
use std::path::Path;

const PLANNER: [&str; 5] = ["planner", "plan", "expr", "encoding", "capabilities.rs"];
/// The last three depend on the connectors themselves.
const FORBIDDEN: [&str; 7] = ["connect", "dataflow", "format", "operators", "lower", "sql", "typed"];

fn check(path: &Path) {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .for_each(|entry| check(&entry.unwrap().path()));
    }
    let text = fs::read_to_string(path).unwrap();
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code: String = product.lines().map(|line| line.split("//").next().unwrap()).collect();
    for rest in code.split("crate::").skip(1) {
        // Either one module, or all names of a group such as `crate::{a, b::C};`.
        let count = if rest.starts_with('{') { usize::MAX } else { 1 };
        let names = rest.split(';').next().unwrap();
        for name in names.split(|c: char| !c.is_alphanumeric() && c != '_').take(count) {
            assert!(!FORBIDDEN.contains(&name), "{} imports {name}", path.display());
        }
    }
}

#[test]
fn the_planner_imports_no_connector_format_operator_or_dataflow() {
    for module in PLANNER {
        check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module));
    }
}
