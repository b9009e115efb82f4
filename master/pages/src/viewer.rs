//! The viewer of a page and their permissions, which pages check before showing a button or a task's output.
//!
//! These checks only decide what a page shows: the cluster model contains only what the viewer may list, and the master
//! authorizes every action and file request again.
//!
//! A `Right` is a kind of permission, such as `read`, `run` or `manage`, and `Grants` lists the roles on which the
//! viewer has each right.

use proffer_proto::access::{Grants, Right};
use proffer_proto::permissions::{ALL, refusal};

use crate::actions::Action;
use crate::model::{Framework, Model, Task};

/// A user of the web UI.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Viewer {
    /// The user's name; empty if unauthenticated.
    pub name: String,
    /// True if the UI is read-only.
    pub read_only: bool,
    /// The permissions. `None` for the administrator, and for an unauthenticated user where authentication is optional.
    pub grants: Option<Grants>,
}

impl Viewer {
    /// Checks that the viewer may read a task's output and files.
    ///
    /// # Errors
    /// The missing permission, with the command that grants it.
    pub fn may_read(&self, model: &Model, task: &Task) -> Result<(), String> {
        // The sandbox of an older agent has no role.
        let role = if task.role.is_empty() { ALL } else { &task.role };
        let principal = task.stored.as_ref().and_then(|stored| stored.principal.as_ref());
        let has_owned = principal == Some(&self.name) && self.require(Right::Run, role).is_ok();
        match has_owned || self.owns(model.framework(&task.framework_id), role) {
            true => Ok(()),
            false => self.require(Right::Read, role),
        }
    }

    /// Returns true if the viewer may run programs in a task's container.
    pub fn may_exec(&self, model: &Model, task: &Task) -> bool {
        self.owns(model.framework(&task.framework_id), &task.role) || self.require(Right::Exec, &task.role).is_ok()
    }

    /// Checks that the viewer may perform an action. If its object is not in the model, permission for any such object
    /// suffices, so that hidden and missing objects look the same.
    ///
    /// # Errors
    /// The missing permission, with the command that grants it.
    pub fn may_change(&self, model: &Model, action: &Action) -> Result<(), String> {
        if self.read_only {
            return Err("The web UI is read-only.".to_owned());
        }
        let Some(grants) = &self.grants else { return Ok(()) };
        let require_any_role = |right| match grants.has(right) || grants.has(Right::Run) && right != Right::Operate {
            true => Ok(()),
            false => Err(refusal(&self.name, right, None)),
        };
        match action {
            Action::Drain(_) | Action::Deactivate(_) | Action::Reactivate(_) | Action::Gone(_) => {
                require_any_role(Right::Operate)
            }
            Action::Quota(role) => self.require(Right::Manage, role),
            Action::Kill { framework, task } => {
                let Some(task) = model.task(framework, task) else {
                    return require_any_role(Right::Manage);
                };
                let framework = model.framework(framework);
                let is_shared = framework.is_some_and(|framework| framework.is_shared);
                match self.owns(framework, &task.role) || is_shared && grants.may(Right::Run, &task.role) {
                    true => Ok(()),
                    false => self.require(Right::Manage, &task.role),
                }
            }
            Action::TearDown(id) => match model.framework(id) {
                None => require_any_role(Right::Manage),
                Some(framework) if framework.principal == self.name && grants.has(Right::Run) => Ok(()),
                // The framework may have roles that the viewer cannot see, so the viewer must manage all roles.
                Some(framework) if framework.is_shared || framework.roles.is_empty() => {
                    self.require(Right::Manage, ALL)
                }
                Some(framework) => framework
                    .roles
                    .iter()
                    .try_for_each(|role| self.require(Right::Manage, role)),
            },
            Action::WorkloadAction {
                action: workload_action,
                framework,
                workload,
            } => match model.workload(workload_action.kind(), framework, workload) {
                Some(workload) => self.require(Right::Run, &workload.role),
                None => require_any_role(Right::Run),
            },
        }
    }

    fn require(&self, right: Right, role: &str) -> Result<(), String> {
        match self.grants.as_ref().is_none_or(|grants| grants.may(right, role)) {
            true => Ok(()),
            false => Err(refusal(&self.name, right, Some(role))),
        }
    }

    fn owns(&self, framework: Option<&Framework>, role: &str) -> bool {
        framework.is_some_and(|framework| framework.principal == self.name) && self.require(Right::Run, role).is_ok()
    }
}
