//! Service commands that need no cluster: `check`, `convert` and `schema`.

use std::path::Path;

use proffer_files::atomic::write_private;
use proffer_services::spec::{SCHEMA, marathon};

use super::manifests::{Manifests, read_text, rejected};
use crate::exit::Failure;
use crate::output::{self, Format};

/// Checks the services of a file or a directory, and prints them with all defaults.
pub(super) fn check(path: &Path, format: Format) -> Result<(), Failure> {
    let manifests = Manifests::read(path)?;
    let specs: Vec<_> = manifests.services.iter().map(|service| &service.spec).collect();
    Ok(match manifests.single() {
        Some(spec) => output::document(format, spec),
        None => output::document(format, &specs),
    }?)
}

/// Converts the Marathon applications in a file to specifications, and lists unsupported settings. Prints the result,
/// or writes one file for each application into a directory.
pub(super) fn convert(file: &Path, into: Option<&Path>, format: Format) -> Result<(), Failure> {
    let converted = marathon::read(&read_text(file)?).map_err(|rejection| rejected(file, &rejection))?;
    let applications = || converted.applications.iter();
    let unsupported = applications().flat_map(|application| &application.unsupported);
    for setting in converted.unsupported.iter().chain(unsupported) {
        eprintln!("left out: {setting}");
    }
    for application in applications().filter(|application| application.has_dependencies()) {
        let id = &application.id;
        eprintln!(
            "left out: the `dependencies` of {id}; to apply them, pass the Marathon file to \"proffer service run\""
        );
    }
    for problem in applications().flat_map(|application| &application.invalid) {
        eprintln!("invalid: {problem}");
    }
    let drafts: Vec<_> = applications().map(marathon::Application::draft).collect();
    match (into, drafts.as_slice()) {
        (Some(directory), _) => {
            for draft in drafts.iter().filter(|draft| !draft.id.is_empty()) {
                let path = directory.join(&draft.id).with_extension("json");
                write_private(&path, output::encode(Format::Json, draft)?)
                    .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
                output::text(&format!("{}\n", path.display()))?;
            }
        }
        (None, [application]) => output::document(format, application)?,
        (None, drafts) => output::document(format, &drafts)?,
    }
    let invalid = applications().filter(|application| !application.invalid.is_empty());
    let ids: Vec<_> = invalid.map(|application| application.id.as_str()).collect();
    if ids.is_empty() {
        return Ok(());
    }
    let text = format!("{} has errors that must be corrected first", ids.join(", "));
    Err(rejected(file, &text))
}

/// Prints the JSON schema of specifications.
pub(super) fn schema(format: Format) -> Result<(), Failure> {
    let schema: serde_yaml_ng::Value = serde_json::from_str(SCHEMA).map_err(anyhow::Error::from)?;
    match format {
        Format::Table | Format::Json => Ok(output::text(SCHEMA)?),
        _ => Ok(output::document(format, &schema)?),
    }
}
