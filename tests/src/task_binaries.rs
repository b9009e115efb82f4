//! Makes test binaries accessible to tasks, which may not see the build directory.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use proffer::local::{copy_for_all, is_open_to_all};

/// Returns the path of a program for use in a task. It is a copy under `/var/tmp` if the original is hidden from tasks,
/// is not accessible to every user, or needs shell quoting. The copy is kept for later runs.
pub(crate) fn for_tasks(program: PathBuf) -> anyhow::Result<PathBuf> {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+".contains(c);
    let text = program.to_str().context("the path of the program is text")?;
    if text.chars().all(is_plain) && !program.starts_with("/tmp") && is_open_to_all(&program) {
        return Ok(program);
    }
    let mut hasher = DefaultHasher::new();
    program.parent().hash(&mut hasher);
    let name = program.file_name().context("a program has a name")?;
    let directory = format!("/var/tmp/proffer-built-{:016x}/bin", hasher.finish());
    let copy = Path::new(&directory).join(name);
    let written = |path: &Path| std::fs::metadata(path).and_then(|status| status.modified());
    // Nothing is relinked while tests run, so a newer copy is complete and current.
    if written(&copy).ok() < written(&program).ok() {
        copy_for_all(&program, &copy)?;
    }
    Ok(copy)
}
