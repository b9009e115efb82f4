//! The search for a CNI plugin, and its execution.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Map, Value};

use crate::faults;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The environment variable that marks a plugin process as belonging to one agent. Its value is the agent's directory
/// of network records.
pub(super) const MARKER: &str = "PROFFER_NETWORKS";

pub(super) fn find(path: &[PathBuf], plugin_type: &str) -> Result<PathBuf, String> {
    // The type must be a plain file name, so that it cannot escape the plugin directories.
    let is_name = !plugin_type.is_empty() && !plugin_type.contains('/') && plugin_type != "." && plugin_type != "..";
    let mut files = path
        .iter()
        .filter(|_| is_name)
        .map(|directory| directory.join(plugin_type));
    files.find(|file| file.is_file()).ok_or_else(|| {
        let directories: Vec<_> = path.iter().map(|directory| directory.display().to_string()).collect();
        format!("plugin {plugin_type:?} not found in {}", directories.join(":"))
    })
}

/// Runs a plugin and parses its JSON output. No output counts as an empty object.
pub(super) fn run(
    program: &Path,
    environment: &[(&str, OsString)],
    input: &Value,
) -> Result<Map<String, Value>, String> {
    let mut command = proffer_plugins::command(program);
    command.envs(environment.iter().map(|(name, value)| (name, value)));
    let started = || faults::PLUGIN_STARTED.pass();
    proffer_plugins::call(command, input, TIMEOUT, started)
}

/// Kills the plugins that outlived the previous agent. They could connect a container while this agent disconnects it.
pub(crate) fn kill_orphans(record_directory: &Path) {
    proffer_plugins::kill_orphans(MARKER, record_directory);
}
