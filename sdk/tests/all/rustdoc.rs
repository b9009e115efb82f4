//! The examples of the documentation. Doc tests can use every dependency of the SDK, but its users cannot.

use std::path::Path;

/// The crates that the guide tells users to add.
const LISTED: [&str; 2] = ["anyhow", "tracing"];

fn sources(directory: &Path, found: &mut Vec<(String, String)>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else {
            found.push((path.display().to_string(), std::fs::read_to_string(path).unwrap()));
        }
    }
}

/// Returns the examples of a file, without their hidden lines.
fn examples(source: &str) -> Vec<String> {
    let lines = source.lines().map(str::trim_start);
    let comments = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let shown = Vec::from_iter(comments.filter(|line| !line.starts_with(" # ")));
    shown
        .join("\n")
        .split("```")
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

/// Returns true if a path starts with the crate, and the example does not import that name from the SDK.
fn needs(example: &str, name: &str) -> bool {
    let is_in_path = |c: char| c.is_alphanumeric() || "_:".contains(c);
    let starts_path = example
        .split(|c| !is_in_path(c))
        .any(|path| path.starts_with(&format!("{name}::")));
    let imports = example.lines().filter(|line| line.contains("use proffer_sdk::"));
    let mut words = imports.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    starts_path && !words.any(|word| word == name)
}

#[test]
fn examples_need_only_the_crates_that_the_guide_lists() {
    let (_, dependencies) = include_str!("../../Cargo.toml").split_once("[dependencies]").unwrap();
    let dependencies = dependencies.lines().filter(|line| line.contains("workspace = true"));
    let names = dependencies.map(|line| line.split(['.', ' ']).next().unwrap().replace('-', "_"));
    let unlisted = Vec::from_iter(names.filter(|name| !LISTED.contains(&name.as_str())));
    assert!(unlisted.contains(&"proffer_proto".to_owned()));
    assert!(needs("use proffer_proto::v1;", "proffer_proto"));

    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut files);
    let mut problems = Vec::new();
    for (path, source) in files {
        for example in examples(&source) {
            let needed = unlisted.iter().filter(|name| needs(&example, name));
            problems.extend(needed.map(|name| format!("{path}: {name}")));
        }
    }
    assert!(problems.is_empty(), "import these through `proffer_sdk`: {problems:#?}");
}
