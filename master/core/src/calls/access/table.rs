//! What each call needs. The table is complete: a type of call without a row does not compile, and a method without one fails a test.

// Deprecated calls need rights, too.
#![allow(deprecated)]

use proffer_proto::access::{Right, call as access};
use proffer_proto::agent_rights::right_for;
use proffer_proto::state::call as state;
use proffer_proto::v1::{agent, executor, master, scheduler};

use super::rights::Need;

/// The methods of the gRPC services.
pub const METHODS: &[(&str, Need)] = &[
    ("/proffer.api.v1.Scheduler/Subscribe", Need::Run),
    ("/proffer.api.v1.Scheduler/Submit", Need::Stream),
    ("/proffer.api.v1.Scheduler/SubmitMany", Need::Stream),
    ("/proffer.api.v1.Operator/Submit", Need::Content),
    ("/proffer.api.v1.Operator/Subscribe", Need::Some(Right::List)),
    ("/proffer.api.v1.State/Submit", Need::Content),
    ("/proffer.api.v1.State/SubmitMany", Need::Content),
    ("/proffer.api.v1.State/Watch", Need::State(Right::Read)),
    ("/proffer.api.v1.Masters/List", Need::Some(Right::List)),
    ("/proffer.api.v1.Masters/Add", Need::Cluster(Right::Operate)),
    ("/proffer.api.v1.Masters/Remove", Need::Cluster(Right::Operate)),
    ("/proffer.api.v1.Masters/Transfer", Need::Cluster(Right::Operate)),
    // It holds everything that the masters keep, of every role.
    ("/proffer.api.v1.Backups/Take", Need::Cluster(Right::Admin)),
    ("/proffer.api.v1.Access/Submit", Need::Content),
    ("/proffer.api.v1.Keys/Rotate", Need::Cluster(Right::Admin)),
    ("/proffer.api.v1.Keys/Next", Need::Known),
    ("/proffer.api.v1.Keys/Stage", Need::Master),
    ("/proffer.api.v1.Keys/Renew", Need::Agent),
    // The token to join with is in the call.
    ("/proffer.api.v1.Joining/Join", Need::Nothing),
    ("/proffer.api.v1.AgentLink/Attach", Need::Agent),
    ("/proffer.api.v1.Raft/Deliver", Need::Master),
    ("/proffer.api.v1.Raft/SendSnapshot", Need::Master),
    ("/proffer.api.v1.Raft/Introduce", Need::Master),
    ("/proffer.api.v1.Raft/Found", Need::Master),
    ("/proffer.api.v1.Raft/Join", Need::Master),
    // At agents.
    ("/proffer.api.v1.AgentOperator/Submit", Need::Content),
    ("/proffer.api.v1.AgentOperator/Output", Need::Content),
    ("/proffer.api.v1.AgentOperator/Input", Need::Content),
    ("/proffer.api.v1.Executor/Subscribe", Need::Content),
    ("/proffer.api.v1.Executor/Submit", Need::Content),
];

/// What a method needs, by its path; nothing for what is no method.
pub fn method(path: &str) -> Option<Need> {
    let row = METHODS.iter().find(|(known, _)| *known == path);
    row.map(|(_, need)| *need)
}

/// What a call of the operator API of masters needs.
pub fn operator(kind: master::call::Type) -> Need {
    use master::call::Type;
    match kind {
        Type::GetHealth => Need::Nothing,
        Type::Unknown | Type::GetVersion | Type::GetMaster => Need::Known,
        Type::GetFlags | Type::GetLoggingLevel | Type::SetLoggingLevel | Type::ListFiles | Type::ReadFile => {
            Need::Cluster(Right::Operate)
        }
        Type::GetMetrics => Need::Figures,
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
        // The method of the request tells what else it needs.
        | Type::Ask
        | Type::Explain
        | Type::Subscribe
        | Type::GetMaintenanceStatus
        | Type::GetMaintenanceSchedule => Need::Some(Right::List),
        Type::UpdateWeights
        | Type::UpdateQuota
        | Type::SetQuota
        | Type::RemoveQuota
        | Type::ReserveResources
        | Type::UnreserveResources
        | Type::CreateVolumes
        | Type::DestroyVolumes
        | Type::GrowVolume
        | Type::ShrinkVolume => Need::Each(Right::Manage),
        Type::Teardown | Type::KillTask => Need::EachOrOwn(Right::Manage),
        Type::UpdateMaintenanceSchedule
        | Type::StartMaintenance
        | Type::StopMaintenance
        | Type::DrainAgent
        | Type::DeactivateAgent
        | Type::ReactivateAgent
        | Type::MarkAgentGone => Need::Cluster(Right::Operate),
    }
}

/// What a call of a scheduler needs.
pub fn scheduler(kind: scheduler::call::Type) -> Need {
    use scheduler::call::Type;
    match kind {
        Type::Subscribe | Type::UpdateFramework | Type::Accept => Need::Run,
        Type::Unknown
        | Type::Teardown
        | Type::Decline
        | Type::AcceptInverseOffers
        | Type::DeclineInverseOffers
        | Type::Revive
        | Type::Kill
        | Type::Shutdown
        | Type::Acknowledge
        | Type::AcknowledgeOperationStatus
        | Type::Reconcile
        | Type::ReconcileOperations
        | Type::Message
        | Type::Request
        | Type::Suppress
        | Type::Report
        | Type::Publish
        | Type::Answer => Need::Stream,
    }
}

/// What a call about the frameworks' state needs.
pub(super) fn state(body: &state::Body) -> Need {
    match body {
        state::Body::Get(_) | state::Body::List(_) => Need::State(Right::Read),
        state::Body::Put(_) | state::Body::Delete(_) => Need::State(Right::Manage),
    }
}

/// What a call about callers needs.
pub(super) fn access(body: &access::Body) -> Need {
    match body {
        // What a pass is for is looked at where it is issued.
        access::Body::Whoami(_) | access::Body::Pass(_) | access::Body::Page(_) => Need::Known,
        access::Body::Task(_) => Need::Run,
        access::Body::Show(_)
        | access::Body::Add(_)
        | access::Body::Remove(_)
        | access::Body::Change(_)
        | access::Body::Renew(_)
        | access::Body::Apply(_)
        | access::Body::Switch(_) => Need::Cluster(Right::Admin),
    }
}

/// What a call of the operator API of agents needs; the role is that of the task.
pub fn agent_operator(kind: agent::call::Type) -> Need {
    match right_for(kind) {
        None if kind == agent::call::Type::GetHealth => Need::Nothing,
        None => Need::Known,
        Some(Right::Operate) => Need::Cluster(Right::Operate),
        Some(Right::List) => Need::Some(Right::List),
        Some(right) => Need::EachOrOwn(right),
    }
}

/// What a call of an executor needs: the token that its agent gave it.
pub fn executor(kind: executor::call::Type) -> Need {
    use executor::call::Type;
    match kind {
        Type::Unknown | Type::Subscribe | Type::Update | Type::Message | Type::Heartbeat => Need::Known,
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
