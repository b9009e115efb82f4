//! A package's files and its `package.yaml`. A package is a set of templates that render to service specifications.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use serde::Deserialize;

use crate::steps::BackupAccess;
use crate::{Error, OptionSpec, check_name};

pub(crate) const MANIFEST: &str = "package.yaml";

/// The maximum size of a package's files together, with their names. Each of its services stores a copy.
pub const PACKAGE_BYTES_MAX: usize = 96 * 1024;

/// The maximum size of the options and actions, with their YAML aliases expanded.
const OPTIONS_BYTES_MAX: usize = 4 * PACKAGE_BYTES_MAX;

/// The further variables and functions of steps, which parameters cannot be named after.
const STEP_NAMES: [&str; 6] = ["rack", "run_id", "instances", "backups", "backup", "backup_chosen"];

type Embedded = (&'static str, &'static [(&'static str, &'static str)]);

const BUILT_IN: &[Embedded] = include!(concat!(env!("OUT_DIR"), "/builtin.rs"));

/// The contents of a package's files, by name.
pub type Files = BTreeMap<String, String>;

/// A package with a valid `package.yaml`.
#[derive(Clone, Debug)]
pub struct Package {
    pub name: String,
    pub description: String,
    /// The options by name, in the order of the file.
    pub options: Vec<(String, OptionSpec)>,
    /// The template of the instructions for connecting to the package's services.
    pub(crate) connect: String,
    /// The actions, in the order of the file.
    pub actions: Vec<Action>,
    pub files: Files,
}

/// A named procedure for an installation, such as a backup.
#[derive(Clone, Debug)]
pub struct Action {
    pub name: String,
    pub description: String,
    pub backup: Option<BackupAccess>,
    pub parameters: Vec<(String, OptionSpec)>,
    /// The template of the list of steps.
    pub(crate) steps: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    name: String,
    description: String,
    #[serde(default)]
    options: serde_yaml_ng::Mapping,
    #[serde(default)]
    connect: String,
    #[serde(default)]
    actions: serde_yaml_ng::Mapping,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ActionFields {
    description: String,
    backup: Option<BackupAccess>,
    #[serde(default)]
    parameters: serde_yaml_ng::Mapping,
    steps: String,
}

impl Package {
    pub fn built_in_names() -> impl Iterator<Item = &'static str> {
        BUILT_IN.iter().map(|(name, _)| *name)
    }

    /// Returns the built-in package with this name, if there is one.
    pub fn built_in(name: &str) -> Result<Option<Self>, Error> {
        let found = BUILT_IN.iter().find(|(other, _)| *other == name);
        let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
        found
            .map(|(_, files)| Self::parse(files.iter().map(owned).collect()))
            .transpose()
    }

    /// Returns true if `connect` only explains how to get a password, as in the packages of 0.1.2.
    pub fn predates_connect(&self) -> bool {
        self.connect.contains("proffer service generated") && !self.connect.contains("revealed")
    }

    /// Reads the regular files of a directory, except hidden ones.
    pub fn read(directory: &Path) -> Result<Self, Error> {
        let unreadable = |path: &Path, cause: io::Error| Error::Read {
            path: path.display().to_string(),
            cause,
        };
        let manifest = directory.join(MANIFEST);
        fs::metadata(&manifest).map_err(|cause| unreadable(&manifest, cause))?;
        let (mut files, mut total) = (Files::new(), 0);
        for entry in fs::read_dir(directory).map_err(|cause| unreadable(directory, cause))? {
            let entry = entry.map_err(|cause| unreadable(directory, cause))?;
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if name.starts_with('.') || !path.is_file() {
                continue;
            }
            let mut bytes = Vec::new();
            File::open(&path)
                .and_then(|file| file.take(PACKAGE_BYTES_MAX as u64).read_to_end(&mut bytes))
                .map_err(|cause| unreadable(&path, cause))?;
            total += name.len() + bytes.len();
            if total > PACKAGE_BYTES_MAX {
                let problem =
                    format!("the package exceeds {PACKAGE_BYTES_MAX} bytes; fetch large files as `artifacts`");
                return Err(Error::file(&name, problem));
            }
            let text = String::from_utf8(bytes).map_err(|_| Error::file(&name, "is not UTF-8 text"))?;
            files.insert(name, text);
        }
        Self::parse(files)
    }

    /// Parses and checks `package.yaml`. Templates are checked when they are rendered.
    pub fn parse(files: Files) -> Result<Self, Error> {
        let text = files.get(MANIFEST).ok_or_else(|| Error::file(MANIFEST, "is missing"))?;
        let manifest: Manifest = proffer_sdk::yaml::from_str(text).map_err(|error| Error::file(MANIFEST, error))?;
        check_name(&manifest.name).map_err(|error| Error::file(MANIFEST, error))?;
        let expanded = serde_yaml_ng::to_string(&[&manifest.options, &manifest.actions]);
        let expanded = expanded.map_err(|error| Error::file(MANIFEST, error))?;
        if expanded.len() > OPTIONS_BYTES_MAX {
            let problem =
                format!("the options and actions exceed {OPTIONS_BYTES_MAX} bytes with their aliases expanded");
            return Err(Error::file(MANIFEST, problem));
        }
        let options = parse_options(manifest.options).map_err(|error| Error::file(MANIFEST, error))?;
        let mut actions = Vec::new();
        for (name, definition) in manifest.actions {
            let name = name.as_str().unwrap_or_default();
            let invalid = |problem| Error::file(MANIFEST, format!("action `{name}`: {problem}"));
            actions.push(Action::parse(name, definition, &options).map_err(invalid)?);
        }
        Ok(Self {
            name: manifest.name,
            description: manifest.description,
            options,
            connect: manifest.connect,
            actions,
            files,
        })
    }
}

impl Action {
    fn parse(name: &str, definition: serde_yaml_ng::Value, options: &[(String, OptionSpec)]) -> Result<Self, String> {
        check_name(name).map_err(|error| error.to_string())?;
        let fields: ActionFields = serde_yaml_ng::from_value(definition).map_err(|error| error.to_string())?;
        let parameters = parse_options(fields.parameters).map_err(|error| error.to_string())?;
        let is_taken = |name: &str| STEP_NAMES.contains(&name) || options.iter().any(|(option, _)| option == name);
        if let Some((name, _)) = parameters.iter().find(|(name, _)| is_taken(name)) {
            return Err(format!("the parameter `{name}` has a name that templates already use"));
        }
        Ok(Self {
            name: name.to_owned(),
            description: fields.description,
            backup: fields.backup,
            parameters,
            steps: fields.steps,
        })
    }
}

fn parse_options(definitions: serde_yaml_ng::Mapping) -> Result<Vec<(String, OptionSpec)>, Error> {
    let parse = |(name, definition): (serde_yaml_ng::Value, _)| {
        let name = name.as_str().unwrap_or_default();
        Ok((name.to_owned(), OptionSpec::parse(name, definition)?))
    };
    definitions.into_iter().map(parse).collect()
}
