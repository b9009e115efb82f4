//! Authorization of *task tokens*. A scheduler requests such a token for its tasks, to give them access to some keys of
//! the framework state, the key-value store in the masters.

use proffer_proto::Rejection;
use proffer_proto::access::{Right, TaskAccess};
use proffer_proto::v1::FrameworkId;

use super::namespaces::{Keys, may_use};
use super::permissions::Permissions;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::step::Step;

/// Checks a request for a token. The scheduler must own the framework, and be allowed to write the namespace.
pub(super) fn check(step: &Step<'_>, caller: &Caller, task: &TaskAccess) -> Result<(), Answer> {
    let framework = step.registry.frameworks.get(&FrameworkId::from(&*task.framework_id));
    let permissions = Permissions::of(&step.registry.access, caller);
    if !framework.is_some_and(|framework| permissions.owns_framework(&framework.info)) {
        let problem = format!(
            "is {:?}, which is not a framework of {}",
            task.framework_id,
            caller.name()
        );
        let rejection = Rejection::new("framework_id", problem, "the id of a framework that has subscribed");
        return Err(Answer::Rejected(rejection));
    }
    may_use(step, caller, Right::Manage, &task.namespace, Keys::Many)
}
