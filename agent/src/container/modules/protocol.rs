//! The commands that the agent sends to isolator modules (external plugin programs), and their responses.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::container::cdi;
use crate::container::edits::ContainerEdits;
use crate::spec::BUILT_IN_RESOURCES;

pub(super) const VERSION: u32 = 1;
const RESOURCES_MAX: usize = 16;
const UNITS_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 128;
const AMOUNT_MAX: f64 = 1e12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Command {
    Describe,
    Prepare,
    Isolate,
    Update,
    Usage,
    Cleanup,
}

/// The response to `describe`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Description {
    version: u32,
    /// The other commands that the module implements.
    #[serde(default)]
    pub(crate) commands: Vec<Command>,
    #[serde(default)]
    pub(crate) scope: Scope,
    #[serde(default)]
    pub(crate) resources: BTreeMap<String, Supply>,
}

/// The containers for which a module is called.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Scope {
    #[default]
    All,
    /// The containers that request one of the module's resources.
    Requested,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected a number or a list of strings")]
pub(crate) enum Supply {
    /// An amount that tasks divide.
    Amount(f64),
    /// The IDs of units. The agent assigns each to one container at a time.
    Units(Vec<String>),
}

/// The response to `prepare`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Prepared {
    pub(crate) container_edits: ContainerEdits,
    /// Directories of cgroup v1 that the container's processes join.
    pub(crate) cgroups: Vec<PathBuf>,
}

/// The response to `usage`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct UsageReport {
    /// The metrics of each container, by its ID.
    pub(crate) containers: BTreeMap<String, BTreeMap<String, serde_json::Number>>,
}

impl Command {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Command::Describe => "describe",
            Command::Prepare => "prepare",
            Command::Isolate => "isolate",
            Command::Update => "update",
            Command::Usage => "usage",
            Command::Cleanup => "cleanup",
        }
    }
}

impl Description {
    pub(super) fn validate(&self) -> Result<(), String> {
        if self.version != VERSION {
            return Err(format!(
                "version: {} is not supported; this agent supports {VERSION}",
                self.version
            ));
        }
        if self.resources.len() > RESOURCES_MAX {
            return Err(format!("resources: at most {RESOURCES_MAX} are accepted"));
        }
        let mut resources = self.resources.iter();
        resources.try_for_each(|(name, supply)| {
            validate_resource(name, supply).map_err(|problem| format!("resources: {name:?}: {problem}"))
        })
    }
}

impl Prepared {
    pub(crate) fn validate(&self) -> Result<(), String> {
        self.container_edits.validate()?;
        let is_cgroup = |path: &PathBuf| path.is_absolute() && path.join("tasks").is_file();
        match self.cgroups.iter().find(|path| !is_cgroup(path)) {
            Some(path) => Err(format!("cgroups: {path:?} is not a cgroup v1 directory")),
            None => Ok(()),
        }
    }
}

fn validate_resource(name: &str, supply: &Supply) -> Result<(), String> {
    let is_id = |id: &str| id.len() <= NAME_BYTES_MAX && cdi::is_device_name(id);
    if !name.split('/').all(is_id) || name.contains(':') || name.len() > NAME_BYTES_MAX {
        return Err(format!(
            "invalid resource name: expected up to {NAME_BYTES_MAX} letters and digits, with _-./ between them"
        ));
    }
    if BUILT_IN_RESOURCES.contains(&name) {
        return Err("is a resource of the agent itself".into());
    }
    match supply {
        Supply::Amount(_) if name == "gpus" => Err("expected a list of units".into()),
        Supply::Amount(amount) if !(0.0..=AMOUNT_MAX).contains(amount) => Err("expected 0 to 1e12".into()),
        Supply::Amount(_) => Ok(()),
        Supply::Units(ids) if ids.len() > UNITS_MAX => {
            Err(format!("too many device IDs: at most {UNITS_MAX} units are accepted"))
        }
        Supply::Units(ids) => {
            let mut seen = BTreeSet::new();
            match ids.iter().find(|id| !is_id(id) || !seen.insert(*id)) {
                Some(id) => Err(format!(
                    "{id:?}: expected distinct IDs of letters and digits, with `_`, `-`, `.` or `:` only inside"
                )),
                None => Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_that_a_master_would_reject_is_invalid() {
        let check = |fields: &str| {
            let description = serde_json::from_str::<Description>(&format!("{{{fields}}}"));
            description.map_err(|error| error.to_string())?.validate()
        };
        let resources = |list: &str| check(&format!(r#""version": 1, "resources": {{{list}}}"#));
        assert_eq!(resources(r#""example.com/a": 1.5, "b": ["0", "1:2"], "c": []"#), Ok(()));
        assert!(check(r#""version": 2"#).unwrap_err().contains("supports 1"));
        assert!(check(r#""version": 1, "commands": ["start"]"#).is_err());
        for invalid in [
            r#""cpus": 1"#,
            r#""gpus": 0.5"#,
            r#""a;b": 1"#,
            r#""a": -1"#,
            r#""a": [1]"#,
            r#""a": ["0", "0"]"#,
            r#""a": ["0+1"]"#,
        ] {
            assert!(resources(invalid).is_err(), "{invalid}");
        }
    }
}
