//! URL builders for the pages.

use crate::model::{BATCH_JOB, SERVICE, STREAMING_JOB, Workload};
use crate::query::Query;
use crate::text::encoded;

/// Returns the URL of an agent.
pub fn agent(id: &str) -> String {
    format!("/ui/agents/{}", encoded(id, ""))
}

/// Returns the URL of a framework.
pub fn framework(id: &str) -> String {
    format!("/ui/frameworks/{}", encoded(id, ""))
}

/// Returns the URL of a task.
pub fn task(framework_id: &str, id: &str) -> String {
    format!("/ui/tasks/{}/{}", encoded(framework_id, ""), encoded(id, ""))
}

/// Returns the URL of the list of an instance's tasks.
pub fn instance_tasks(framework_id: &str, instance: &str) -> String {
    let (framework, instance) = (encoded(framework_id, ""), encoded(instance, ""));
    format!("/ui/tasks?framework={framework}&instance={instance}")
}

/// Returns the URL of the list of finished tasks, with these filters. Empty ones are left out.
pub fn history(filters: &[(&str, &str)]) -> String {
    Query::read("/ui/history", "").with(filters)
}

/// Returns the URL of a file or directory in a task's sandbox.
pub fn file(framework_id: &str, id: &str, path: &str) -> String {
    format!("{}/files/{}", task(framework_id, id), encoded(path, "/"))
}

/// Returns the URL of a workload, or of its framework if its kind has no page.
pub fn workload_of_kind(kind: &str, framework_id: &str, name: &str) -> String {
    let list = match kind {
        SERVICE => "services",
        STREAMING_JOB => "streaming",
        BATCH_JOB => "jobs",
        _ => return framework(framework_id),
    };
    format!("/ui/{list}/{}/{}", encoded(framework_id, ""), encoded(name, ""))
}

/// Returns the URL of a published workload.
pub fn workload(workload: &Workload) -> String {
    workload_of_kind(&workload.kind, &workload.framework_id, &workload.name)
}

/// Returns the URL of a role. Slashes in the name are kept.
pub fn role(name: &str) -> String {
    format!("/ui/roles/{}", encoded(name, "/"))
}

/// Returns true for an http or https URL. Other schemes could run scripts, so they are never linked.
pub fn is_web(address: &str) -> bool {
    let scheme = address.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
    matches!(scheme.as_deref(), Some("http" | "https")) && !address.contains(char::is_control)
}
