//! The image configuration: user, environment, entrypoint and other runtime defaults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// The runtime defaults of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// A user name or uid, optionally with `:group`. Empty means root.
    pub user: String,
    /// Entries of the form `NAME=value`.
    pub environment: Vec<String>,
    /// `ENTRYPOINT`: the program and its fixed arguments.
    pub entrypoint: Vec<String>,
    /// `CMD`: the default arguments, or the default program.
    pub command: Vec<String>,
    /// The working directory. Empty means `/`.
    pub directory: String,
    /// The stop signal, such as `SIGQUIT`.
    pub stop_signal: Option<String>,
    /// True if the image declares a health check. The agent does not run it.
    pub has_health_check: bool,
    /// True if the image declares a port with `EXPOSE`. False for an image that an older agent has cached.
    #[serde(default)]
    pub exposes_ports: bool,
}

impl Config {
    pub fn working_directory(&self) -> PathBuf {
        Path::new("/").join(&self.directory)
    }
}

/// The configuration file of an image (OCI image-spec, `config.md`).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ImageConfigFile {
    pub(crate) architecture: Option<String>,
    pub(crate) os: Option<String>,
    config: Option<RuntimeConfig>,
    rootfs: Layers,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RuntimeConfig {
    user: Option<String>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
    healthcheck: Option<HealthCheck>,
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HealthCheck {
    test: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Layers {
    diff_ids: Option<Vec<String>>,
}

impl ImageConfigFile {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(bytes).map_err(|error| format!("invalid image configuration: {error}"))
    }

    /// Returns the digests of the uncompressed layers, lowest first.
    pub(crate) fn layers(&self) -> &[String] {
        self.rootfs.diff_ids.as_deref().unwrap_or_default()
    }

    pub(crate) fn into_config(self) -> Config {
        let runtime = self.config.unwrap_or_default();
        let test = runtime.healthcheck.and_then(|check| check.test).unwrap_or_default();
        Config {
            user: runtime.user.unwrap_or_default(),
            environment: runtime.env.unwrap_or_default(),
            entrypoint: runtime.entrypoint.unwrap_or_default(),
            command: runtime.cmd.unwrap_or_default(),
            directory: runtime.working_dir.unwrap_or_default(),
            stop_signal: runtime.stop_signal.filter(|signal| !signal.is_empty()),
            has_health_check: test.first().is_some_and(|kind| kind != "NONE"),
            exposes_ports: runtime.exposed_ports.is_some_and(|ports| !ports.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_configuration_without_ports_opens() {
        let stored = r#"{"user":"","environment":[],"entrypoint":[],"command":["nginx"],"directory":"","stop_signal":null,"has_health_check":false}"#;
        let config: Config = serde_json::from_str(stored).unwrap();
        assert!(config.command == ["nginx"] && !config.exposes_ports);
    }
}
