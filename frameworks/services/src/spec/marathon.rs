//! Conversion of Marathon applications to service specifications.
//!
//! Each field is either converted or reported as unsupported, by its path in the file. Marathon's status fields
//! (`tasksRunning`, `versionInfo`...) are ignored. Defaults are Marathon's. docs/marathon.md lists all fields.

use proffer_proto::Rejection;
use serde_json::Value;

use super::problems::Problems;
use super::{ServiceSpec, document};

mod application;
mod artifacts;
mod checks;
mod container;
mod group;
mod ids;
mod ports;
mod update;
mod variables;

pub use application::Application;
pub use group::Applications;
pub(crate) use group::is_document;
pub(crate) use ids::same_application;
pub(super) use variables::update_resource_variables;

/// A converted application.
#[derive(Clone, Debug)]
pub struct Converted {
    pub spec: ServiceSpec,
    /// The unsupported fields.
    pub unsupported: Vec<Rejection>,
}

impl Converted {
    /// Returns the specification if all fields were supported.
    ///
    /// # Errors
    /// The rejection lists all unsupported fields, and has the path of the first.
    pub fn whole(self) -> Result<ServiceSpec, Rejection> {
        Problems(self.unsupported).into_result()?;
        Ok(self.spec)
    }
}

/// Returns true if the document has Marathon-specific fields and no native `command` or `argv`.
pub fn is_application(value: &Value) -> bool {
    let has = |name: &str| value.get(name).is_some();
    let is_native = ["command", "argv", "containers"].iter().any(|name| has(name));
    value.is_object() && !is_native && application::MARATHON_FIELDS.iter().any(|name| has(name))
}

/// Converts an application.
///
/// # Errors
/// The rejection lists all values that are invalid for Marathon or for a service.
pub fn convert(value: Value) -> Result<Converted, Rejection> {
    let application = Application::read(value, "/");
    application.invalid()?;
    Ok(Converted {
        unsupported: application.unsupported,
        spec: application.draft,
    })
}

/// Parses JSON or YAML with one application, a group, a list, or a response of Marathon's API.
///
/// # Errors
/// The text is not JSON or YAML, or not a Marathon document.
pub fn read(text: &str) -> Result<Applications, Rejection> {
    let document = document::Document::parse(text)?;
    Applications::read(document.with_source_text())
}

#[cfg(test)]
mod tests;
