//! Documents with any number of applications: groups, lists, and the answers of Marathon's API.

use proffer_proto::Rejection;
use serde_json::Value;

use super::super::ServiceSpec;
use super::super::fields::FieldReader;
use super::super::problems::Problems;
use super::{Application, ids, is_application};

/// So many applications are named where there are too many.
const SHOWN_MAX: usize = 20;

/// The applications of a document.
#[derive(Clone, Debug)]
pub struct Applications {
    /// The applications, in the order of the document.
    pub applications: Vec<Application>,
    /// What of the groups around them cannot be honoured, by its path.
    pub left_out: Vec<Rejection>,
    /// What the document is.
    kind: &'static str,
}

/// Whether a document holds applications of Marathon, one or several.
pub(crate) fn is_document(value: &Value) -> bool {
    match value {
        Value::Array(elements) => !elements.is_empty() && elements.iter().all(is_application),
        Value::Object(fields) => {
            let is_list = |name: &str| fields.get(name).is_some_and(Value::is_array);
            let is_ours = fields.contains_key("command") || fields.contains_key("argv");
            let is_answer = fields.get("app").is_some_and(Value::is_object);
            !is_ours && (is_answer || is_list("apps") || is_list("groups") || is_application(value))
        }
        _ => false,
    }
}

impl Applications {
    pub(crate) fn read(value: Value) -> Result<Self, Rejection> {
        if !is_document(&value) {
            let accepted = "an application, a group or a list of applications, as Marathon's API takes and gives them";
            return Err(Rejection::new("", "is nothing of Marathon", accepted));
        }
        let mut all = Self {
            applications: Vec::new(),
            left_out: Vec::new(),
            kind: "a list of applications of Marathon",
        };
        match value {
            Value::Array(elements) => all.list("", elements, "/"),
            mut value if value.get("app").is_some_and(Value::is_object) => {
                all.kind = "an application of Marathon";
                all.one("app", value["app"].take(), "/");
            }
            value if is_application(&value) => {
                all.kind = "an application of Marathon";
                all.one("", value, "/");
            }
            value => {
                if value.get("id").is_some() {
                    all.kind = "a group of Marathon";
                }
                all.group("", value, "/");
            }
        }
        all.refuse_same_names();
        Ok(all)
    }

    /// The one specification, where there is one application of which all is honoured.
    ///
    /// # Errors
    /// All that is wrong or cannot be honoured, of all applications.
    pub fn the_only(mut self) -> Result<ServiceSpec, Rejection> {
        let mut problems = Problems::default();
        if self.applications.len() != 1 {
            let mut ids: Vec<_> = self.applications.iter().map(|one| one.id.as_str()).collect();
            let count = ids.len();
            if count > SHOWN_MAX {
                ids.truncate(SHOWN_MAX);
                ids.push("...");
            }
            let problem = format!("is {} with {count} applications ({})", self.kind, ids.join(", "));
            let accepted = "one application; give them one by one";
            problems.note(Rejection::new("", problem, accepted));
        }
        problems.0.append(&mut self.left_out);
        for application in &self.applications {
            problems
                .0
                .extend(application.wrong.iter().chain(&application.left_out).cloned());
        }
        problems.into_result()?;
        let one = self.applications.pop().map(|application| application.draft);
        one.ok_or_else(|| Rejection::new("", "has no application", "one application"))
    }

    fn one(&mut self, path: &str, value: Value, group: &str) {
        let mut application = Application::read(value, group);
        if !path.is_empty() {
            let within = |all: Vec<Rejection>| Problems(all).within(path).0;
            application.left_out = within(application.left_out);
            application.wrong = within(application.wrong);
            application.path = format!("{path}.");
        }
        self.applications.push(application);
    }

    fn list(&mut self, path: &str, values: Vec<Value>, group: &str) {
        for (index, value) in values.into_iter().enumerate() {
            self.one(&format!("{path}[{index}]"), value, group);
        }
    }

    fn group(&mut self, path: &str, value: Value, outer: &str) {
        let within = |name: &str| match path {
            "" => name.to_owned(),
            path => format!("{path}.{name}"),
        };
        let mut fields = match FieldReader::of(value) {
            Ok(fields) => fields,
            Err(rejection) => return self.left_out.push(rejection.within(path)),
        };
        let id: Option<String> = fields.nullable("id", "a name as text");
        let id = ids::absolute(&id.unwrap_or_default(), outer);
        let apps: Option<Vec<Value>> = fields.nullable("apps", "a list of applications");
        let groups: Option<Vec<Value>> = fields.nullable("groups", "a list of groups");
        // What is told, and what Marathon does with roles of its own.
        for told in ["version", "enforceRole"] {
            let _: Option<Value> = fields.nullable(told, "");
        }
        let (rest, problems) = fields.rest();
        let mut note = |one: Rejection| self.left_out.push(if path.is_empty() { one } else { one.within(path) });
        problems.0.into_iter().for_each(&mut note);
        for (name, value) in rest {
            let empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
            let accepted = match name.as_str() {
                "pods" => "applications; `sidecars` of a service are what a pod has",
                "dependencies" => "nothing in its place; services are started at the same time",
                _ => "nothing in its place",
            };
            if !empty {
                note(Rejection::new(name, "cannot be honoured", accepted));
            }
        }
        self.list(&within("apps"), apps.unwrap_or_default(), &id);
        for (index, group) in groups.unwrap_or_default().into_iter().enumerate() {
            self.group(&within(&format!("groups[{index}]")), group, &id);
        }
    }

    /// Two applications of one document may have the same name here.
    fn refuse_same_names(&mut self) {
        for index in 1..self.applications.len() {
            let (before, rest) = self.applications.split_at_mut(index);
            let Some(one) = rest.first_mut() else { return };
            let same = before
                .iter()
                .find(|other| !one.draft.id.is_empty() && other.draft.id == one.draft.id);
            if let Some(other) = same {
                let problem = format!(
                    "is {}, of which the service `{}` is made, as of {}",
                    one.id, one.draft.id, other.id
                );
                let accepted = "an id of which another name is made: / and . become -";
                one.wrong
                    .push(Rejection::new(format!("{}id", one.path), problem, accepted));
            }
        }
    }
}
