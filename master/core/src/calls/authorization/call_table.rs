//! The call tables: the required permission of every gRPC method and of every operator, state and access call, and the
//! methods whose calls are *held* (wait for a new leader) during an election.
//!
//! The tables are complete: a missing call type fails to compile, and a missing method fails a test.

// Deprecated calls need permissions too.
#![allow(deprecated)]

use proffer_proto::access::{Right, call as access};
use proffer_proto::state::call as state;
use proffer_proto::v1::master;

use self::DuringElection::{Hold, Serve};
use super::required_permission::RequiredPermission::{self, *};

/// The handling of a call that arrives while the master knows no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DuringElection {
    /// The call waits briefly for the new leader. Used for every method that clients call while they search for the
    /// leader.
    Hold,
    /// The call goes to its handler immediately.
    Serve,
}

/// Every gRPC method: its path, the permission that it requires, and its handling during an election.
pub const METHODS: &[(&str, RequiredPermission, DuringElection)] = &[
    ("/proffer.api.v1.Scheduler/Subscribe", Run, Hold),
    // These two need a subscription, which does not survive a change of leader, so holding them would not help.
    ("/proffer.api.v1.Scheduler/Submit", Stream, Serve),
    ("/proffer.api.v1.Scheduler/SubmitMany", Stream, Serve),
    ("/proffer.api.v1.Operator/Submit", PerCall, Hold),
    ("/proffer.api.v1.Operator/Subscribe", AnyRole(Right::List), Hold),
    ("/proffer.api.v1.Tasks/Search", AnyRole(Right::List), Hold),
    ("/proffer.api.v1.Principals/Check", AnyRole(Right::Run), Hold),
    ("/proffer.api.v1.Quotas/ListTaskBounds", AnyRole(Right::List), Hold),
    // The handler requires it for all roles, so that a team cannot lift its own bounds.
    ("/proffer.api.v1.Quotas/Update", AnyRole(Right::Manage), Hold),
    ("/proffer.api.v1.State/Submit", PerCall, Hold),
    ("/proffer.api.v1.State/SubmitMany", PerCall, Hold),
    ("/proffer.api.v1.State/Watch", State(Right::Read), Hold),
    ("/proffer.api.v1.Masters/List", AnyRole(Right::List), Serve),
    ("/proffer.api.v1.Masters/Add", Cluster(Right::Operate), Hold),
    ("/proffer.api.v1.Masters/Remove", Cluster(Right::Operate), Hold),
    ("/proffer.api.v1.Masters/Transfer", Cluster(Right::Operate), Hold),
    ("/proffer.api.v1.Membership/Watch", Authenticated, Serve),
    ("/proffer.api.v1.Membership/Report", Run, Hold),
    // A backup contains the data of all roles.
    ("/proffer.api.v1.Backups/Take", Cluster(Right::Admin), Hold),
    ("/proffer.api.v1.Access/Submit", PerCall, Hold),
    ("/proffer.api.v1.ScopedTokens/Check", Agent, Serve),
    // A caller can only add lines under its own name.
    ("/proffer.api.v1.Audit/Record", Authenticated, Serve),
    ("/proffer.api.v1.Certificates/Issue", Run, Serve),
    ("/proffer.api.v1.Keys/Rotate", Cluster(Right::Admin), Hold),
    ("/proffer.api.v1.Keys/Next", Authenticated, Serve),
    ("/proffer.api.v1.Keys/Stage", Master, Serve),
    ("/proffer.api.v1.Keys/Renew", Agent, Serve),
    // The handler authenticates the caller by the join token in the request.
    ("/proffer.api.v1.Joining/Join", Public, Hold),
    ("/proffer.api.v1.AgentLink/Attach", Agent, Hold),
    ("/proffer.api.v1.Raft/Deliver", Master, Serve),
    ("/proffer.api.v1.Raft/SendSnapshot", Master, Serve),
    ("/proffer.api.v1.Raft/Introduce", Master, Serve),
    ("/proffer.api.v1.Raft/Found", Master, Serve),
    ("/proffer.api.v1.Raft/Join", Master, Serve),
    // Served by agents.
    ("/proffer.api.v1.AgentOperator/Submit", PerCall, Serve),
    ("/proffer.api.v1.AgentOperator/Output", PerCall, Serve),
    ("/proffer.api.v1.AgentOperator/Input", PerCall, Serve),
    ("/proffer.api.v1.Executor/Subscribe", PerCall, Serve),
    ("/proffer.api.v1.Executor/Submit", PerCall, Serve),
];

/// Returns the required permission of a gRPC path, or `None` for an unknown one.
pub fn method(path: &str) -> Option<RequiredPermission> {
    let row = METHODS.iter().find(|(method, ..)| *method == path);
    row.map(|(_, required, _)| *required)
}

/// Returns true if calls to this gRPC path are held during an election.
pub fn is_held(path: &str) -> bool {
    METHODS
        .iter()
        .any(|(method, _, during_election)| *during_election == Hold && *method == path)
}

/// Returns the required permission of a call of the master's operator API.
pub fn operator(kind: master::call::Type) -> RequiredPermission {
    use master::call::Type;
    match kind {
        Type::GetHealth => Public,
        Type::Unknown | Type::GetVersion | Type::GetMaster => Authenticated,
        Type::GetFlags | Type::GetLoggingLevel | Type::SetLoggingLevel | Type::ListFiles | Type::ReadFile => {
            Cluster(Right::Operate)
        }
        Type::GetMetrics => Metrics,
        Type::GetState
        | Type::GetAgents
        | Type::GetFrameworks
        | Type::GetExecutors
        | Type::GetOperations
        | Type::GetTasks
        | Type::GetRoles
        | Type::GetWeights
        | Type::GetQuota
        | Type::GetLoans
        | Type::GetEvents
        | Type::GetSubjects
        // `Ask` forwards an HTTP request to a scheduler. Further checks depend on its HTTP method.
        | Type::Ask
        | Type::Explain
        | Type::Subscribe
        | Type::GetMaintenanceStatus
        | Type::GetMaintenanceSchedule => AnyRole(Right::List),
        Type::UpdateWeights
        | Type::UpdateQuota
        | Type::SetQuota
        | Type::RemoveQuota
        | Type::ReserveResources
        | Type::UnreserveResources
        | Type::CreateVolumes
        | Type::DestroyVolumes
        | Type::GrowVolume
        | Type::ShrinkVolume => EachRole(Right::Manage),
        Type::Teardown | Type::KillTask => EachRoleOrOwner(Right::Manage),
        Type::UpdateMaintenanceSchedule
        | Type::StartMaintenance
        | Type::StopMaintenance
        | Type::DrainAgent
        | Type::DeactivateAgent
        | Type::ReactivateAgent
        | Type::MarkAgentGone => Cluster(Right::Operate),
    }
}

/// Returns the required permission of a framework state call.
pub(super) fn state(body: &state::Body) -> RequiredPermission {
    match body {
        state::Body::Get(_) | state::Body::List(_) => State(Right::Read),
        state::Body::Put(_) | state::Body::Delete(_) => State(Right::Manage),
    }
}

/// Returns the required permission of an access management call.
pub(super) fn access(body: &access::Body) -> RequiredPermission {
    match body {
        // The scope of a scoped token is checked when it is issued.
        access::Body::Whoami(_) | access::Body::Pass(_) | access::Body::Page(_) => Authenticated,
        access::Body::Task(_) => Run,
        access::Body::Show(_)
        | access::Body::Add(_)
        | access::Body::Remove(_)
        | access::Body::Change(_)
        | access::Body::Renew(_)
        | access::Body::Apply(_)
        | access::Body::Switch(_) => Cluster(Right::Admin),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;

    use super::*;

    #[test]
    fn every_method_has_a_row_and_every_row_a_method() {
        let files = prost_types::FileDescriptorSet::decode(proffer_proto::DESCRIPTORS).unwrap();
        let mut methods = BTreeSet::new();
        for file in &files.file {
            for service in &file.service {
                let path = |method: &str| format!("/{}.{}/{method}", file.package(), service.name());
                methods.extend(service.method.iter().map(|method| path(method.name())));
            }
        }
        let rows: BTreeSet<String> = METHODS.iter().map(|(path, ..)| (*path).to_owned()).collect();
        assert_eq!(rows, methods);
        assert_eq!(rows.len(), METHODS.len(), "a method has two rows");
    }
}
