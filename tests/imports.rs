//! Tests against import cycles between the modules of a crate. Each crate includes this file as a test module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The imports of each top-level module.
type Imports = BTreeMap<String, BTreeSet<String>>;

fn read(directory: &Path, prefix: &str, module: Option<&str>, imports: &mut Imports) {
    for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if name == "tests" || module.is_none() && ["lib", "main", "mod", "imports"].contains(&name.as_str()) {
            continue;
        }
        let module = module.unwrap_or(&name);
        if path.is_dir() {
            read(&path, prefix, Some(module), imports);
            continue;
        }
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let found = imports.entry(module.to_owned()).or_default();
        // A module re-exports its former names from `deprecated`, which imports their replacements.
        let is_dependency = |name: &String| name != module && name != "deprecated";
        found.extend(imported(&text, prefix).into_iter().filter(is_dependency));
    }
}

/// The modules that a file imports as `<prefix>name` or `<prefix>{name, …}`, excluding its tests.
fn imported(text: &str, prefix: &str) -> BTreeSet<String> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = code.lines().map(|line| line.split("//").next().unwrap_or_default());
    let code = lines.collect::<Vec<_>>().join("\n");
    let mut names = BTreeSet::new();
    for rest in code.split(prefix).skip(1) {
        let Some(group) = rest.strip_prefix('{') else {
            names.insert(identifier(rest));
            continue;
        };
        let mut depth = 0;
        let mut begins = true;
        for (at, letter) in group.char_indices() {
            match letter {
                '{' => depth += 1,
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                ',' if depth == 0 => begins = true,
                letter if begins && !letter.is_whitespace() => {
                    names.insert(identifier(&group[at..]));
                    begins = false;
                }
                _ => {}
            }
        }
    }
    names
}

/// The modules that a crate root declares as `mod name;`, excluding tests and those with a `#[path]`.
fn declared_modules(root: &str) -> impl Iterator<Item = &str> {
    let lines = root.lines().zip(root.lines().skip(1));
    lines
        .filter(|(previous, _)| !previous.starts_with("#[path") && *previous != "#[cfg(test)]")
        .filter_map(|(_, line)| line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';'))
}

fn identifier(text: &str) -> String {
    let letters = text.chars();
    letters
        .take_while(|letter| letter.is_alphanumeric() || *letter == '_')
        .collect()
}

/// Finds a cycle by depth-first search from the last module of `path`.
fn find_cycle(imports: &Imports, path: &mut Vec<String>, done: &mut BTreeSet<String>) -> Option<String> {
    let here = path.last()?.clone();
    for next in imports.get(&here).into_iter().flatten() {
        if let Some(begin) = path.iter().position(|module| module == next) {
            return Some(format!("{} -> {next}", path[begin..].join(" -> ")));
        }
        if !done.contains(next) {
            path.push(next.clone());
            let found = find_cycle(imports, path, done);
            path.pop();
            if found.is_some() {
                return found;
            }
        }
    }
    done.insert(here);
    None
}

fn find(imports: &Imports) -> Option<String> {
    let mut done = BTreeSet::new();
    let mut modules = imports.keys();
    modules.find_map(|module| find_cycle(imports, &mut vec![module.clone()], &mut done))
}

#[test]
fn no_modules_import_each_other() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut imports = Imports::new();
    read(&sources, "crate::", None, &mut imports);
    // Guards against a scan that misses modules, or their imports. The modules of a small crate may be independent.
    let root = std::fs::read_to_string(sources.join("lib.rs")).unwrap();
    for module in declared_modules(&root) {
        assert!(imports.contains_key(module), "{module} was not scanned: {imports:?}");
    }
    let importers = imports.values().filter(|used| !used.is_empty()).count();
    assert!((1..=6).contains(&imports.len()) || importers > 5, "{imports:?}");
    assert_eq!(find(&imports), None, "these modules import each other");
}

/// A group is a top-level directory whose `mod.rs` only declares modules. They import each other as `crate::group::name`.
#[test]
fn no_modules_of_a_group_import_each_other() {
    let is_declaration = |line: &str| line.is_empty() || line.starts_with("//") || line.contains("mod ");
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap() {
        let group = entry.unwrap().path();
        if std::fs::read_to_string(group.join("mod.rs")).is_ok_and(|text| text.lines().all(is_declaration)) {
            let prefix = format!("crate::{}::", group.file_name().unwrap().to_str().unwrap());
            let mut imports = Imports::new();
            read(&group, &prefix, None, &mut imports);
            assert_eq!(find(&imports), None, "import cycle in {prefix}");
        }
    }
}

#[test]
fn a_cycle_is_found() {
    let of = |text: &str| imported(text, "crate::");
    let imports = Imports::from([
        ("a".to_owned(), of("use crate::{x, b::{self, c}};")),
        ("b".to_owned(), of("// crate::a\nuse crate::d::E;")),
        (
            "d".to_owned(),
            of("fn f() { crate::a::g() }\n#[cfg(test)]\nmod tests {\nuse crate::y;"),
        ),
    ]);
    assert_eq!(find(&imports).as_deref(), Some("a -> b -> d -> a"));
}

#[test]
fn declared_modules_exclude_tests() {
    let root = "//! A crate.\nmod a;\npub mod b;\n#[cfg(test)]\nmod tests;\n#[path = \"../c.rs\"]\nmod c;\nmod d {}\n";
    assert_eq!(declared_modules(root).collect::<Vec<_>>(), ["a", "b"]);
}
