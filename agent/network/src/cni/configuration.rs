//! CNI configuration files: plugin lists, and legacy files with a single plugin.

use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

const EXTENSIONS: [&str; 3] = ["conf", "conflist", "json"];
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The configuration of one CNI network.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Configuration {
    pub(crate) name: String,
    /// The acceptable CNI versions.
    pub(crate) versions: Vec<String>,
    pub(crate) plugins: Vec<Map<String, Value>>,
    /// The JSON text of the configuration, with the plugins from separate files merged in. It is stored with the
    /// container, so that the CNI command DEL uses the same configuration as ADD did.
    pub(crate) text: String,
}

impl Configuration {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut file: Map<String, Value> = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let strings = |value: Option<&Value>| -> Vec<String> {
            match value {
                Some(Value::String(text)) => vec![text.clone()],
                Some(Value::Array(strings)) => strings.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
                _ => Vec::new(),
            }
        };
        let mut versions = strings(file.get("cniVersion"));
        versions.extend(strings(file.get("cniVersions")));
        if versions.is_empty() {
            versions = super::version::oldest();
        }
        let name = file.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
        if name.is_empty() {
            return Err("the network configuration has no `name`".into());
        }
        let plugins = match file.remove("plugins") {
            Some(Value::Array(plugins)) => plugins.iter().filter_map(Value::as_object).cloned().collect(),
            Some(_) => return Err("`plugins` in the network configuration is not a list".into()),
            None => vec![file],
        };
        let has_type = |plugin: &Map<String, Value>| plugin.get("type").is_some_and(Value::is_string);
        if plugins.is_empty() || !plugins.iter().all(has_type) {
            return Err("at least one plugin is required, and each needs a `type`".into());
        }
        Ok(Configuration {
            name,
            versions,
            plugins,
            text: text.to_owned(),
        })
    }

    /// Reads a network's file, and appends the plugins in the directory that is named after the network (CNI 1.1).
    fn load(path: &Path) -> Result<Self, String> {
        let text = read(path).map_err(|error| error.to_string())?;
        let mut file: Map<String, Value> = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        let is_list = file.contains_key("plugins") || !file.contains_key("type");
        let name = file.get("name").and_then(Value::as_str).unwrap_or_default();
        let is_file_name = Path::new(name).file_name().is_some_and(|value| value == name);
        let is_inlined = file.get("loadOnlyInlinedPlugins") == Some(&Value::Bool(true));
        let extra_files = match is_list && is_file_name && !is_inlined {
            true => files(&path.with_file_name(name), &["conf"]),
            false => Vec::new(),
        };
        if extra_files.is_empty() {
            return Self::parse(&text);
        }
        if let Value::Array(plugins) = file.entry("plugins").or_insert_with(|| Value::Array(Vec::new())) {
            for path in extra_files {
                let plugin = read(&path).and_then(|text| Ok(serde_json::from_str::<Map<_, _>>(&text)?));
                plugins.push(plugin.map_err(|error| format!("{}: {error}", path.display()))?.into());
            }
        }
        Self::parse(&Value::Object(file).to_string())
    }

    /// Returns true if a plugin implements port mappings. The Mesos port mapper reads them from `args`, and declares no
    /// capability.
    pub(crate) fn maps_ports(&self) -> bool {
        self.plugins.iter().any(|plugin| {
            plugin
                .get("capabilities")
                .is_some_and(|value| value["portMappings"] == true)
                || plugin.get("type").is_some_and(|kind| kind == "mesos-cni-port-mapper")
        })
    }
}

/// Returns the sorted files with one of these extensions. A missing directory is treated as empty.
fn files(directory: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| {
            let extension = path.extension().and_then(|extension| extension.to_str());
            extension.is_some_and(|extension| extensions.contains(&extension))
        })
        .collect();
    files.sort();
    files
}

/// Reads all valid networks. The first file wins if two have the same network name.
fn read_all(directory: &Path) -> Vec<Configuration> {
    let mut configurations: Vec<Configuration> = Vec::new();
    for configuration in files(directory, &EXTENSIONS)
        .iter()
        .flat_map(|path| Configuration::load(path))
    {
        if !configurations.iter().any(|other| other.name == configuration.name) {
            configurations.push(configuration);
        }
    }
    configurations
}

pub(crate) fn report_invalid(directory: &Path) {
    for path in files(directory, &EXTENSIONS) {
        if let Err(problem) = Configuration::load(&path) {
            tracing::warn!(file = %path.display(), problem, "ignoring an invalid CNI configuration file");
        }
    }
}

fn read(path: &Path) -> io::Result<String> {
    match path.metadata()?.len() {
        0..=FILE_BYTES_MAX => std::fs::read_to_string(path),
        _ => Err(io::Error::other("the file is larger than 1 MiB")),
    }
}

/// Looks up a network by name. The files are read on each call.
pub(crate) fn find(directory: &Path, name: &str) -> Option<Configuration> {
    read_all(directory).into_iter().find(|network| network.name == name)
}

pub(crate) fn names(directory: &Path) -> Vec<String> {
    read_all(directory).into_iter().map(|network| network.name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_single_plugins_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write(
            "20-web.conflist",
            r#"{"cniVersion": "0.4.0", "cniVersions": ["1.0.0"], "name": "web", "plugins": [{"type": "bridge"}, {"type": "portmap"}]}"#,
        );
        write("10-old.conf", r#"{"name": "old", "type": "ptp"}"#);
        write("30-web.conf", r#"{"name": "web", "type": "macvlan"}"#);
        write("40-bad.json", "{");
        write("50-none.conflist", r#"{"name": "none", "plugins": []}"#);
        write("readme.txt", r#"{"name": "text", "type": "ptp"}"#);
        assert_eq!(names(directory.path()), ["old", "web"]);
        let web = find(directory.path(), "web").unwrap();
        assert_eq!(
            (web.plugins.len(), web.versions),
            (2, vec!["0.4.0".to_owned(), "1.0.0".to_owned()])
        );
        assert_eq!(find(directory.path(), "old").unwrap().versions, ["0.1.0"]);
        assert_eq!(find(directory.path(), "text"), None);
        assert!(names(&directory.path().join("missing")).is_empty());
    }
}
