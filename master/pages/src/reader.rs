//! The person who reads a page, and that person's permissions. Pages check them before they show a button or a task's output.
//!
//! The model holds only what the reader may list, and the masters authorize every change and every file again.

use proffer_proto::access::{Grants, Right};
use proffer_proto::permissions::{ALL, refusal};

use crate::deeds::Deed;
use crate::model::{Framework, Model, Task};

/// A person at a browser.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Reader {
    /// The name; nothing where nobody logs in.
    pub name: String,
    /// Whether pages only show.
    pub only_reads: bool,
    /// The permissions; `None` for the administrator, and without a credential in an open cluster.
    pub grants: Option<Grants>,
}

impl Reader {
    /// Checks whether the reader may read a task's output and files.
    ///
    /// # Errors
    /// The missing permission, with the command that grants it.
    pub fn may_read(&self, model: &Model, task: &Task) -> Result<(), String> {
        match self.owns(model.framework(&task.framework_id), &task.role) {
            true => Ok(()),
            false => self.require(Right::Read, &task.role),
        }
    }

    /// Checks whether the reader may make a change. One whose object is not in the model passes if the reader may change any
    /// such object, so that a hidden object is answered like a missing one.
    ///
    /// # Errors
    /// The missing permission, with the command that grants it.
    pub fn may_change(&self, model: &Model, deed: &Deed) -> Result<(), String> {
        if self.only_reads {
            return Err("These pages are read-only.".to_owned());
        }
        let Some(grants) = &self.grants else { return Ok(()) };
        let anywhere = |right| match grants.has(right) || grants.has(Right::Run) && right != Right::Operate {
            true => Ok(()),
            false => Err(refusal(&self.name, right, None)),
        };
        match deed {
            Deed::Drain(_) | Deed::Deactivate(_) | Deed::Reactivate(_) | Deed::Gone(_) => anywhere(Right::Operate),
            Deed::Quota(role) => self.require(Right::Manage, role),
            Deed::Kill { framework, task } => {
                let Some(task) = model.task(framework, task) else {
                    return anywhere(Right::Manage);
                };
                let framework = model.framework(framework);
                let is_shared = framework.is_some_and(|framework| framework.is_shared);
                match self.owns(framework, &task.role) || is_shared && grants.may(Right::Run, &task.role) {
                    true => Ok(()),
                    false => self.require(Right::Manage, &task.role),
                }
            }
            Deed::TearDown(id) => match model.framework(id) {
                None => anywhere(Right::Manage),
                Some(framework) if framework.principal == self.name && grants.has(Right::Run) => Ok(()),
                // It may have roles that the reader does not see.
                Some(framework) if framework.is_shared || framework.roles.is_empty() => {
                    self.require(Right::Manage, ALL)
                }
                Some(framework) => framework
                    .roles
                    .iter()
                    .try_for_each(|role| self.require(Right::Manage, role)),
            },
            Deed::Act {
                act,
                framework,
                subject,
            } => match model.subject(act.kind(), framework, subject) {
                Some(subject) => self.require(Right::Run, &subject.role),
                None => anywhere(Right::Run),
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
