//! Marathon documents with any number of applications: groups, lists and API responses.

use proffer_proto::Rejection;
use serde_json::Value;

use super::super::ServiceSpec;
use super::super::fields::FieldReader;
use super::super::problems::Problems;
use super::{Application, dependencies, ids, is_application};

/// The maximum number of application ids in an error message.
const SHOWN_MAX: usize = 20;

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
        if self.applications.len() != 1 {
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
        for (index, value) in values.into_iter().enumerate() {
            self.add_application(&format!("{path}[{index}]"), value, group);
        }
    }

    fn add_group(&mut self, path: &str, value: Value, parent: &str) {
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
        for (name, value) in rest {
            let empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
            let accepted = match name.as_str() {
                "pods" => "applications; use a service with `sidecars` instead of a pod",
                _ => "omitting the field",
            };
            if !empty {
                report(Rejection::new(name, "is not supported", accepted));
            }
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
        for index in 1..self.applications.len() {
            let (before, rest) = self.applications.split_at_mut(index);
            let Some(application) = rest.first_mut() else { return };
            let same = before
                .iter()
                .find(|other| !application.draft.id.is_empty() && other.draft.id == application.draft.id);
            if let Some(other) = same {
                let problem = format!(
                    "is {}, which maps to the same service `{}` as {}",
                    application.id, application.draft.id, other.id
                );
                let accepted = "an id that is still unique after / and . are replaced by -";
                application
                    .invalid
                    .push(Rejection::new(format!("{}id", application.path), problem, accepted));
            }
        }
    }
}
