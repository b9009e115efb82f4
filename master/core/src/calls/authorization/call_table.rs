//! The required permission of every gRPC method, and of every operator, state and access call. The table is complete: a
//! missing call type fails to compile, and a missing method fails a test.

// Deprecated calls need permissions too.
#![allow(deprecated)]

use proffer_proto::access::{Right, call as access};
use proffer_proto::state::call as state;
use proffer_proto::v1::master;

use super::required_permission::RequiredPermission;

pub const METHODS: &[(&str, RequiredPermission)] = &[
    ("/proffer.api.v1.Scheduler/Subscribe", RequiredPermission::Run),
    ("/proffer.api.v1.Scheduler/Submit", RequiredPermission::Stream),
    ("/proffer.api.v1.Scheduler/SubmitMany", RequiredPermission::Stream),
    ("/proffer.api.v1.Operator/Submit", RequiredPermission::PerCall),
    (
        "/proffer.api.v1.Operator/Subscribe",
        RequiredPermission::AnyRole(Right::List),
    ),
    ("/proffer.api.v1.State/Submit", RequiredPermission::PerCall),
    ("/proffer.api.v1.State/SubmitMany", RequiredPermission::PerCall),
    ("/proffer.api.v1.State/Watch", RequiredPermission::State(Right::Read)),
    ("/proffer.api.v1.Masters/List", RequiredPermission::AnyRole(Right::List)),
    (
        "/proffer.api.v1.Masters/Add",
        RequiredPermission::Cluster(Right::Operate),
    ),
    (
        "/proffer.api.v1.Masters/Remove",
        RequiredPermission::Cluster(Right::Operate),
    ),
    (
        "/proffer.api.v1.Masters/Transfer",
        RequiredPermission::Cluster(Right::Operate),
    ),
    // A backup contains the data of all roles.
    (
        "/proffer.api.v1.Backups/Take",
        RequiredPermission::Cluster(Right::Admin),
    ),
    ("/proffer.api.v1.Access/Submit", RequiredPermission::PerCall),
    ("/proffer.api.v1.Keys/Rotate", RequiredPermission::Cluster(Right::Admin)),
    ("/proffer.api.v1.Keys/Next", RequiredPermission::Authenticated),
    ("/proffer.api.v1.Keys/Stage", RequiredPermission::Master),
    ("/proffer.api.v1.Keys/Renew", RequiredPermission::Agent),
    // The handler authenticates the caller by the join token in the request.
    ("/proffer.api.v1.Joining/Join", RequiredPermission::Public),
    ("/proffer.api.v1.AgentLink/Attach", RequiredPermission::Agent),
    ("/proffer.api.v1.Raft/Deliver", RequiredPermission::Master),
    ("/proffer.api.v1.Raft/SendSnapshot", RequiredPermission::Master),
    ("/proffer.api.v1.Raft/Introduce", RequiredPermission::Master),
    ("/proffer.api.v1.Raft/Found", RequiredPermission::Master),
    ("/proffer.api.v1.Raft/Join", RequiredPermission::Master),
    // Served by agents.
    ("/proffer.api.v1.AgentOperator/Submit", RequiredPermission::PerCall),
    ("/proffer.api.v1.AgentOperator/Output", RequiredPermission::PerCall),
    ("/proffer.api.v1.AgentOperator/Input", RequiredPermission::PerCall),
    ("/proffer.api.v1.Executor/Subscribe", RequiredPermission::PerCall),
    ("/proffer.api.v1.Executor/Submit", RequiredPermission::PerCall),
];

/// Returns the required permission of a gRPC path, or `None` for an unknown one.
pub fn method(path: &str) -> Option<RequiredPermission> {
    let row = METHODS.iter().find(|(method, _)| *method == path);
    row.map(|(_, required)| *required)
}

/// Returns the required permission of a call of the master's operator API.
pub fn operator(kind: master::call::Type) -> RequiredPermission {
    use master::call::Type;
    match kind {
        Type::GetHealth => RequiredPermission::Public,
        Type::Unknown | Type::GetVersion | Type::GetMaster => RequiredPermission::Authenticated,
        Type::GetFlags | Type::GetLoggingLevel | Type::SetLoggingLevel | Type::ListFiles | Type::ReadFile => {
            RequiredPermission::Cluster(Right::Operate)
        }
        Type::GetMetrics => RequiredPermission::Metrics,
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
        | Type::GetMaintenanceSchedule => RequiredPermission::AnyRole(Right::List),
        Type::UpdateWeights
        | Type::UpdateQuota
        | Type::SetQuota
        | Type::RemoveQuota
        | Type::ReserveResources
        | Type::UnreserveResources
        | Type::CreateVolumes
        | Type::DestroyVolumes
        | Type::GrowVolume
        | Type::ShrinkVolume => RequiredPermission::EachRole(Right::Manage),
        Type::Teardown | Type::KillTask => RequiredPermission::EachRoleOrOwner(Right::Manage),
        Type::UpdateMaintenanceSchedule
        | Type::StartMaintenance
        | Type::StopMaintenance
        | Type::DrainAgent
        | Type::DeactivateAgent
        | Type::ReactivateAgent
        | Type::MarkAgentGone => RequiredPermission::Cluster(Right::Operate),
    }
}

/// Returns the required permission of a framework state call.
pub(super) fn state(body: &state::Body) -> RequiredPermission {
    match body {
        state::Body::Get(_) | state::Body::List(_) => RequiredPermission::State(Right::Read),
        state::Body::Put(_) | state::Body::Delete(_) => RequiredPermission::State(Right::Manage),
    }
}

/// Returns the required permission of an access management call.
pub(super) fn access(body: &access::Body) -> RequiredPermission {
    match body {
        // The scope of a scoped token is checked when it is issued.
        access::Body::Whoami(_) | access::Body::Pass(_) | access::Body::Page(_) => RequiredPermission::Authenticated,
        access::Body::Task(_) => RequiredPermission::Run,
        access::Body::Show(_)
        | access::Body::Add(_)
        | access::Body::Remove(_)
        | access::Body::Change(_)
        | access::Body::Renew(_)
        | access::Body::Apply(_)
        | access::Body::Switch(_) => RequiredPermission::Cluster(Right::Admin),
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
        let rows: BTreeSet<String> = METHODS.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(rows, methods);
        assert_eq!(rows.len(), METHODS.len(), "a method has two rows");
    }
}
