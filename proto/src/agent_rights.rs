//! The permission (`Right`) that each call of the agent's operator API requires. The SDK asks the masters for a
//! short-lived token with that permission, and the agent checks that the token grants it.

use crate::access::Right;
use crate::v1::agent::call::Type;

/// Returns the permission that a call requires, or `None` if any authenticated caller may make it.
#[allow(deprecated, reason = "some calls have two names")]
pub fn right_for(call: Type) -> Option<Right> {
    match call {
        Type::Unknown | Type::GetHealth | Type::GetVersion => None,
        Type::GetFlags | Type::GetLoggingLevel | Type::SetLoggingLevel | Type::PruneImages => Some(Right::Operate),
        Type::GetMetrics
        | Type::GetAgent
        | Type::GetState
        | Type::GetFrameworks
        | Type::GetExecutors
        | Type::GetOperations
        | Type::GetTasks
        | Type::GetContainers => Some(Right::List),
        Type::ListFiles | Type::ReadFile | Type::AttachContainerOutput => Some(Right::Read),
        Type::LaunchNestedContainer
        | Type::WaitNestedContainer
        | Type::KillNestedContainer
        | Type::RemoveNestedContainer
        | Type::LaunchNestedContainerSession
        | Type::AttachContainerInput
        | Type::LaunchContainer
        | Type::WaitContainer
        | Type::KillContainer
        | Type::RemoveContainer => Some(Right::Exec),
    }
}
