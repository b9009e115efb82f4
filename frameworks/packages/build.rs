//! Embeds the built-in packages, one for each directory in `builtin/`, into the binary.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=builtin");
    let variable = |name| PathBuf::from(env::var_os(name).expect("cargo sets it"));
    let mut table = "&[\n".to_owned();
    for package in entries(&variable("CARGO_MANIFEST_DIR").join("builtin"), Path::is_dir)? {
        table += &format!("({:?}, &[\n", package.file_name().unwrap_or_default());
        for file in entries(&package, Path::is_file)? {
            table += &format!(
                "({:?}, include_str!({file:?})),\n",
                file.file_name().unwrap_or_default()
            );
        }
        table += "]),\n";
    }
    fs::write(variable("OUT_DIR").join("builtin.rs"), table + "]\n")
}

/// Lists the entries of one kind that are not hidden, sorted by name.
fn entries(directory: &Path, is_kind: fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_kind(&entry.path()) && !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}
