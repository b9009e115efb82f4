//! Marathon documents with any number of applications: groups, lists and API responses.

use std::collections::HashMap;

use proffer_proto::Rejection;
use serde_json::Value;

use super::super::fields::FieldReader;
use super::super::problems::Problems;
use super::super::{PORT_MAPPINGS_MAX, ServiceSpec};
use super::{Application, dependencies, ids, is_application};

/// The maximum number of application ids in an error message.
const SHOWN_MAX: usize = 20;

const APPLICATIONS_MAX: usize = 2_000;
const LIST_LENGTH_MAX: usize = 256;

/// The number of unsupported fields of groups after which the rest of a document is skipped.
const UNSUPPORTED_MAX: usize = 1_000;

/// The size limit of a group's absolute id, which each of its applications repeats.
const GROUP_ID_BYTES_MAX: usize = 256;

/// The applications of a document.
#[derive(Clone, Debug)]
pub struct Applications {
    /// The applications, in the order of the document.
    pub applications: Vec<Application>,
    /// The unsupported fields of the enclosing groups.
    pub unsupported: Vec<Rejection>,
    /// A description of the document, for error messages.
    kind: &'static str,
}

/// Returns true if the document has one or more Marathon applications.
pub(crate) fn is_document(value: &Value) -> bool {
    match value {
        Value::Array(elements) => !elements.is_empty() && elements.iter().all(is_application),
        Value::Object(fields) => {
            let is_list = |name: &str| fields.get(name).is_some_and(Value::is_array);
            let is_native = fields.contains_key("command") || fields.contains_key("argv");
            let is_api_response = fields.get("app").is_some_and(Value::is_object);
            !is_native && (is_api_response || is_list("apps") || is_list("groups") || is_application(value))
        }
        _ => false,
    }
}

/// Refuses a list that no service could have, before its elements are converted and compared with each other.
fn check_list_lengths(field: &str, value: &Value) -> Result<(), Rejection> {
    let max = match field {
        "args" | "tasks" | "dependencies" | "readinessCheckResults" => return Ok(()),
        "ports" | "portDefinitions" | "portMappings" => PORT_MAPPINGS_MAX,
        _ => LIST_LENGTH_MAX,
    };
    match value {
        Value::Array(elements) if elements.len() > max => {
            let problem = format!("has {} elements", elements.len());
            Err(Rejection::new("", problem, format!("up to {max}")))
        }
        Value::Array(elements) => { elements.iter().enumerate() }
            .try_for_each(|(index, element)| check_list_lengths("", element).map_err(|problem| problem.at(index))),
        Value::Object(fields) => { fields.iter() }
            .try_for_each(|(name, value)| check_list_lengths(name, value).map_err(|problem| problem.within(name))),
        _ => Ok(()),
    }
}

impl Applications {
    pub(crate) fn read(value: Value) -> Result<Self, Rejection> {
        if !is_document(&value) {
            let accepted = "an application, a group or a list of applications in the format of Marathon's API";
            return Err(Rejection::new("", "is not a Marathon document", accepted));
        }
        let mut result = Self {
            applications: Vec::new(),
            unsupported: Vec::new(),
            kind: "a list of Marathon applications",
        };
        match value {
            Value::Array(elements) => result.add_applications("", elements, "/"),
            mut value if value.get("app").is_some_and(Value::is_object) => {
                result.kind = "a Marathon application";
                result.add_application("app", value["app"].take(), "/");
            }
            value if is_application(&value) => {
                result.kind = "a Marathon application";
                result.add_application("", value, "/");
            }
            value => {
                if value.get("id").is_some() {
                    result.kind = "a Marathon group";
                }
                result.add_group("", value, "/");
            }
        }
        result.reject_duplicate_ids();
        Ok(result)
    }

    /// Returns the deployment stage of each application. An application is deployed after all applications of earlier
    /// stages are ready.
    ///
    /// # Errors
    /// The dependencies form a cycle.
    pub fn stages(&self) -> Result<Vec<usize>, Rejection> {
        let applications = self.applications.iter();
        let applications: Vec<_> = applications
            .map(|one| (one.id.as_str(), &one.dependencies[..]))
            .collect();
        dependencies::stages(&applications)
    }

    /// Returns the specification if the document has exactly one, fully supported application.
    ///
    /// # Errors
    /// The rejection lists the invalid and unsupported fields of all applications.
    pub fn into_single(mut self) -> Result<ServiceSpec, Rejection> {
        let mut problems = Problems::default();
        // An oversized application is skipped, and has its own problem.
        if self.applications.len() > 1 || self.applications.is_empty() && self.unsupported.is_empty() {
            let mut ids: Vec<_> = self
                .applications
                .iter()
                .map(|application| application.id.as_str())
                .collect();
            let count = ids.len();
            if count > SHOWN_MAX {
                ids.truncate(SHOWN_MAX);
                ids.push("...");
            }
            let problem = format!("is {} with {count} applications ({})", self.kind, ids.join(", "));
            let accepted = "one application; submit them one at a time";
            problems.push(Rejection::new("", problem, accepted));
        }
        problems.0.append(&mut self.unsupported);
        for application in &self.applications {
            problems
                .0
                .extend(application.invalid.iter().chain(&application.unsupported).cloned());
        }
        problems.into_result()?;
        let application = self.applications.pop().map(|application| application.draft);
        application.ok_or_else(|| Rejection::new("", "has no application", "one application"))
    }

    fn add_application(&mut self, path: &str, value: Value, group: &str) {
        if let Err(rejection) = check_list_lengths("", &value) {
            return self.unsupported.push(if path.is_empty() {
                rejection
            } else {
                rejection.within(path)
            });
        }
        let mut application = Application::read(value, group);
        if !path.is_empty() {
            let with_prefix = |result: Vec<Rejection>| Problems(result).within(path).0;
            application.unsupported = with_prefix(application.unsupported);
            application.invalid = with_prefix(application.invalid);
            application.path = format!("{path}.");
        }
        self.applications.push(application);
    }

    fn add_applications(&mut self, path: &str, values: Vec<Value>, group: &str) {
        if self.applications.len() + values.len() > APPLICATIONS_MAX {
            let accepted = format!("up to {APPLICATIONS_MAX} in one document");
            return self
                .unsupported
                .push(Rejection::new(path, "has too many applications", accepted));
        }
        for (index, value) in values.into_iter().enumerate() {
            self.add_application(&format!("{path}[{index}]"), value, group);
        }
    }

    fn add_group(&mut self, path: &str, value: Value, parent: &str) {
        if self.unsupported.len() >= UNSUPPORTED_MAX {
            return;
        }
        let with_prefix = |name: &str| match path {
            "" => name.to_owned(),
            path => format!("{path}.{name}"),
        };
        let mut fields = match FieldReader::new(value) {
            Ok(fields) => fields,
            Err(rejection) => return self.unsupported.push(rejection.within(path)),
        };
        let id: Option<String> = fields.nullable("id", "a string");
        let id = ids::absolute(&id.unwrap_or_default(), parent);
        if id.len() > GROUP_ID_BYTES_MAX {
            let (problem, accepted) = (format!("has {} bytes", id.len()), format!("up to {GROUP_ID_BYTES_MAX}"));
            return self
                .unsupported
                .push(Rejection::new(with_prefix("id"), problem, accepted));
        }
        let apps: Option<Vec<Value>> = fields.nullable("apps", "a list of applications");
        let groups: Option<Vec<Value>> = fields.nullable("groups", "a list of groups");
        let dependencies = dependencies::read(&mut fields, &id);
        // Ignore a status field, and Marathon's own role enforcement.
        for ignored in ["version", "enforceRole"] {
            let _: Option<Value> = fields.nullable(ignored, "");
        }
        let (rest, problems) = fields.rest();
        let mut report = |rejection: Rejection| {
            self.unsupported.push(if path.is_empty() {
                rejection
            } else {
                rejection.within(path)
            })
        };
        problems.0.into_iter().for_each(&mut report);
        let is_set = |(_, value): &(String, Value)| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty);
        for (name, _) in rest.into_iter().filter(is_set).take(UNSUPPORTED_MAX) {
            let accepted = match name.as_str() {
                "pods" => "applications; use a service with `sidecars` instead of a pod",
                _ => "omitting the field",
            };
            report(Rejection::new(name, "is not supported", accepted));
        }
        let first = self.applications.len();
        self.add_applications(&with_prefix("apps"), apps.unwrap_or_default(), &id);
        for (index, group) in groups.unwrap_or_default().into_iter().enumerate() {
            self.add_group(&with_prefix(&format!("groups[{index}]")), group, &id);
        }
        for application in &mut self.applications[first..] {
            application.dependencies.extend(dependencies.clone());
        }
    }

    /// Rejects applications whose ids map to the same service id.
    fn reject_duplicate_ids(&mut self) {
        let mut first_ids: HashMap<String, String> = HashMap::new();
        for application in self.applications.iter_mut().filter(|one| !one.draft.id.is_empty()) {
            if let Some(other) = first_ids.get(&application.draft.id) {
                let problem = format!(
                    "is {}, which maps to the same service `{}` as {}",
                    application.id, application.draft.id, other
                );
                let accepted = "an id that is still unique after / and . are replaced by -";
                application
                    .invalid
                    .push(Rejection::new(format!("{}id", application.path), problem, accepted));
            } else {
                first_ids.insert(application.draft.id.clone(), application.id.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_oversized_document_is_refused_before_it_is_converted() {
        let app = json!({"id": "/a", "cmd": "x"});
        for (document, expected) in [
            (json!({"apps": vec![json!({}); 50_000]}), "too many applications"),
            (json!({"id": "x".repeat(1_000), "apps": [app]}), "`id` has 1001 bytes"),
            (
                json!({"id": "/a", "cmd": "x", "ports": vec![0; 50_000]}),
                "`ports` has 50000 elements",
            ),
        ] {
            let refusal = Applications::read(document)
                .unwrap()
                .into_single()
                .unwrap_err()
                .to_string();
            assert!(refusal.contains(expected) && refusal.len() < 200, "{refusal}");
        }
    }
}
