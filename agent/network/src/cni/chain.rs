//! CNI plugin chains: runs the plugins of one network in order for ADD, and in reverse for DEL.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use super::{Configuration, plugin, version};
use crate::faults;

/// The container and interface that a chain operates on.
#[derive(Clone, Debug)]
pub(crate) struct AttachTarget<'a> {
    /// The agent's directory of network records. It is passed to each plugin in an environment variable, so that a
    /// restarted agent can find the plugin processes of its predecessor.
    pub(crate) records: &'a Path,
    pub(crate) container: &'a str,
    /// `None` if the network namespace no longer exists.
    pub(crate) namespace: Option<&'a Path>,
    pub(crate) interface: &'a str,
}

/// A network configuration with its resolved plugin executables.
#[derive(Debug)]
pub(crate) struct Chain<'a> {
    configuration: &'a Configuration,
    programs: Vec<(PathBuf, &'a str)>,
    /// The value of `CNI_PATH`.
    path: OsString,
    /// The negotiated CNI version.
    pub(crate) version: String,
}

impl<'a> Chain<'a> {
    /// Finds the plugins, and negotiates the CNI version unless it is given.
    pub(crate) fn open(
        configuration: &'a Configuration,
        path: &[PathBuf],
        version: Option<&str>,
    ) -> Result<Self, String> {
        let plugin_types = configuration.plugins.iter();
        let plugin_types = plugin_types.map(|plugin| plugin.get("type").and_then(Value::as_str).unwrap_or_default());
        let programs = plugin_types.map(|plugin_type| Ok((plugin::find(path, plugin_type)?, plugin_type)));
        let programs = programs.collect::<Result<Vec<_>, String>>()?;
        let path = std::env::join_paths(path).map_err(|error| error.to_string())?;
        let mut chain = Chain {
            configuration,
            programs,
            path,
            version: String::new(),
        };
        chain.version = match version {
            Some(version) => version.to_owned(),
            None => chain.choose_version()?,
        };
        Ok(chain)
    }

    fn choose_version(&self) -> Result<String, String> {
        let configured = &self.configuration.versions;
        let request = json!({ "cniVersion": configured[0] });
        let mut supported: Vec<(String, Vec<String>)> = Vec::new();
        for (program, plugin_type) in &self.programs {
            if supported.iter().any(|(checked, _)| checked == plugin_type) {
                continue;
            }
            let environment = [("CNI_COMMAND", "VERSION".into())];
            let response = plugin::run(program, &environment, &request);
            let versions = response.map_or_else(|_| version::oldest(), |response| version::read(&response));
            supported.push(((*plugin_type).to_owned(), versions));
        }
        version::choose(configured, &supported).map(str::to_owned)
    }

    /// Runs ADD, and returns the result of the last plugin. Rolls back on failure.
    pub(crate) fn add(
        &self,
        target: &AttachTarget<'_>,
        runtime_values: &Map<String, Value>,
        arguments: &Value,
    ) -> Result<Value, String> {
        let mut result = None;
        for index in 0..self.programs.len() {
            match self.run("ADD", index, target, (runtime_values, arguments), result.as_ref()) {
                // Empty output keeps the previous result.
                Ok(response) if response.is_empty() && result.is_some() => {}
                Ok(response) => result = Some(Value::Object(response)),
                Err(problem) => {
                    if let Err(rollback_error) = self.delete(target, runtime_values, arguments, result.as_ref()) {
                        tracing::warn!(
                            container_id = target.container,
                            problem = rollback_error,
                            "failed to roll back a failed CNI ADD"
                        );
                    }
                    return Err(problem);
                }
            }
        }
        Ok(result.unwrap_or_default())
    }

    /// Runs DEL on every plugin, even if some fail.
    ///
    /// # Errors
    /// The first failure. DEL is idempotent, so the caller can retry.
    pub(crate) fn delete(
        &self,
        target: &AttachTarget<'_>,
        runtime_values: &Map<String, Value>,
        arguments: &Value,
        result: Option<&Value>,
    ) -> Result<(), String> {
        let result = result.filter(|_| version::passes_result_to_delete(&self.version));
        let mut outcome = Ok(());
        for index in (0..self.programs.len()).rev() {
            let deleted = self.run("DEL", index, target, (runtime_values, arguments), result);
            outcome = outcome.and(deleted.map(drop));
        }
        outcome
    }

    fn run(
        &self,
        command: &str,
        index: usize,
        target: &AttachTarget<'_>,
        (runtime_values, arguments): (&Map<String, Value>, &Value),
        result: Option<&Value>,
    ) -> Result<Map<String, Value>, String> {
        let (program, plugin_type) = &self.programs[index];
        let mut input = self.configuration.plugins[index].clone();
        input.insert("name".into(), self.configuration.name.clone().into());
        input.insert("cniVersion".into(), self.version.clone().into());
        let capabilities = input.remove("capabilities").unwrap_or_default();
        let runtime_config = runtime_values
            .iter()
            .filter(|(name, _)| capabilities[name.as_str()] == true);
        let runtime_config: Map<String, Value> = runtime_config
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        if !runtime_config.is_empty() {
            input.insert("runtimeConfig".into(), runtime_config.into());
        }
        if let Some(arguments) = arguments.as_object().filter(|arguments| !arguments.is_empty()) {
            let plugin_args = input.entry("args").or_insert_with(|| json!({}));
            if let Some(plugin_args) = plugin_args.as_object_mut() {
                plugin_args.extend(arguments.iter().map(|(name, value)| (name.clone(), value.clone())));
            }
        }
        if let Some(result) = result {
            input.insert("prevResult".into(), result.clone());
        }
        let environment = [
            ("CNI_COMMAND", command.into()),
            ("CNI_CONTAINERID", target.container.into()),
            ("CNI_NETNS", target.namespace.unwrap_or(Path::new("")).into()),
            ("CNI_IFNAME", target.interface.into()),
            ("CNI_PATH", self.path.clone()),
            (plugin::MARKER, target.records.into()),
        ];
        let response = plugin::run(program, &environment, &Value::Object(input));
        faults::PLUGIN_FINISHED.pass();
        response.map_err(|problem| format!("{plugin_type}: {problem}"))
    }
}
