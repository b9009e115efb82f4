//! The names of package installations, each of which belongs to one role.
//!
//! `proffer package` finds the services of an installation by a label and the start of their ids.

use proffer_proto::Rejection;
use proffer_proto::v1::Task;

use super::Services;
use crate::spec::ServiceSpec;

/// The label with the name of a service's installation, and the annotation with its options.
const LABEL: &str = "proffer/installation";

impl Services {
    /// Rejects a service that joins an installation whose name only other roles have.
    pub(super) fn check_installation_name(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let Some(name) = installation_of(spec) else {
            return Ok(());
        };
        let default = self.roles.own();
        let all = self.plan.services().values().map(|service| &service.spec);
        let members: Vec<&ServiceSpec> = all.filter(|other| installation_of(other) == Some(name)).collect();
        // A member may move to another role.
        let is_own = |member: &&ServiceSpec| member.id == spec.id || member.role_or(default) == spec.role_or(default);
        if members.is_empty() || members.iter().any(is_own) {
            return Ok(());
        }
        let problem = format!("is {name:?}, the name of an installation in another role");
        let accepted = "another name; `proffer package install` takes it with --name";
        Err(Rejection::new(format!("labels.{LABEL}"), problem, accepted))
    }
}

pub(crate) fn installation_of(spec: &ServiceSpec) -> Option<&str> {
    let name = spec.labels.get(LABEL)?;
    is_named_after(&spec.id, name).then_some(name)
}

/// Returns the installation of the service `id`, from the labels of one of its tasks.
pub(super) fn installation_of_task<'a>(id: &str, task: &'a Task) -> Option<&'a str> {
    let label = task.labels.as_ref()?.labels.iter().find(|label| label.key == LABEL)?;
    label.value.as_deref().filter(|name| is_named_after(id, name))
}

fn is_named_after(id: &str, installation: &str) -> bool {
    id.strip_prefix(installation)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// Rejects a rollback that changes the options of a replicated installation. They may say which server is the primary,
/// unless both versions leave that to the live state.
pub(super) fn check_installation_rollback(current: &ServiceSpec, restored: &ServiceSpec) -> Result<(), Rejection> {
    if current.reports_primary() && restored.reports_primary() {
        return Ok(());
    }
    let is_replicated = current.is_stateful() && current.instances > 1;
    let changes_options = current.annotations.get(LABEL) != restored.annotations.get(LABEL);
    let Some(name) = installation_of(current).filter(|_| is_replicated && changes_options) else {
        return Ok(());
    };
    let problem = format!("has other options of the installation `{name}`, which may record where its current data is");
    Err(Rejection::new(
        "version",
        problem,
        format!("`proffer package upgrade {name}` with --set or --unset"),
    ))
}
