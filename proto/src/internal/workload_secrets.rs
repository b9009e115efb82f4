//! The secrets that a published workload needs for its next task. They are the field `secrets` of its `details`.
//!
//! With them, the masters report a workload whose secret is missing, and `proffer secret rm` names a secret's users.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::v1::scheduler::Subject;

/// Adds the names of secrets to a workload's details.
pub fn declare<'a>(mut workload: Subject, names: impl IntoIterator<Item = &'a str>) -> Subject {
    let names = BTreeSet::from_iter(names);
    if !names.is_empty() {
        let mut details: Map<String, Value> = serde_json::from_str(workload.details()).unwrap_or_default();
        details.insert("secrets".to_owned(), names.into_iter().collect());
        workload.details = Some(Value::Object(details).to_string());
    }
    workload
}

/// Returns the declared names.
pub fn declared(workload: &Subject) -> Vec<String> {
    #[derive(Default, Deserialize)]
    struct Details {
        secrets: Vec<String>,
    }
    let details: Details = serde_json::from_str(workload.details()).unwrap_or_default();
    details.secrets
}
