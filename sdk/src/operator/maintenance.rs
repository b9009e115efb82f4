//! Draining, deactivating and removing agents, and scheduling maintenance.

use std::time::Duration;

use proffer_proto::v1::{AgentId, MachineId, maintenance, master};

use super::{OperatorClient, missing};
use crate::calls::CallError;

impl OperatorClient {
    /// Kills an agent's tasks and stops offering its resources. Returns once the request is committed. Poll GET_AGENTS
    /// to see when the drain is complete. `grace` caps each task's own grace period. With `mark_gone` the drained agent
    /// can never reregister.
    pub async fn drain_agent(
        &mut self,
        agent_id: AgentId,
        grace: Option<Duration>,
        mark_gone: bool,
    ) -> Result<(), CallError> {
        let mut drain = master::call::DrainAgent {
            agent_id,
            max_grace_period: None,
            mark_gone: Some(mark_gone),
        };
        if let Some(grace) = grace {
            let max = drain.max_grace_period.get_or_insert_default();
            max.seconds = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);
            max.nanos = grace.subsec_nanos().cast_signed();
        }
        self.submit(api_call!(master, DrainAgent, drain_agent, drain))
            .await
            .map(drop)
    }

    /// Stops offering an agent's resources. Its tasks keep running.
    pub async fn deactivate_agent(&mut self, agent_id: AgentId) -> Result<(), CallError> {
        let payload = master::call::DeactivateAgent { agent_id };
        let call = api_call!(master, DeactivateAgent, deactivate_agent, payload);
        self.submit(call).await.map(drop)
    }

    /// Resumes offers for an agent that is deactivated, draining or drained.
    pub async fn reactivate_agent(&mut self, agent_id: AgentId) -> Result<(), CallError> {
        let payload = master::call::ReactivateAgent { agent_id };
        let call = api_call!(master, ReactivateAgent, reactivate_agent, payload);
        self.submit(call).await.map(drop)
    }

    /// Marks an agent as permanently gone, along with its tasks. Its id is rejected from then on.
    pub async fn mark_agent_gone(&mut self, agent_id: AgentId) -> Result<(), CallError> {
        let payload = master::call::MarkAgentGone { agent_id };
        let call = api_call!(master, MarkAgentGone, mark_agent_gone, payload);
        self.submit(call).await.map(drop)
    }

    /// Returns the maintenance schedule.
    pub async fn get_maintenance_schedule(&mut self) -> Result<maintenance::Schedule, CallError> {
        let response = self.get(master::call::Type::GetMaintenanceSchedule).await?;
        let schedule = response.get_maintenance_schedule;
        Ok(schedule.ok_or_else(|| missing("get_maintenance_schedule"))?.schedule)
    }

    /// Returns the machines that are scheduled for maintenance or down, and the frameworks' responses.
    pub async fn get_maintenance_status(&mut self) -> Result<maintenance::ClusterStatus, CallError> {
        let response = self.get(master::call::Type::GetMaintenanceStatus).await?;
        let status = response.get_maintenance_status;
        Ok(status.ok_or_else(|| missing("get_maintenance_status"))?.status)
    }

    /// Replaces the whole maintenance schedule.
    pub async fn update_maintenance_schedule(&mut self, schedule: maintenance::Schedule) -> Result<(), CallError> {
        let payload = master::call::UpdateMaintenanceSchedule { schedule };
        let call = api_call!(master, UpdateMaintenanceSchedule, update_maintenance_schedule, payload);
        self.submit(call).await.map(drop)
    }

    /// Takes scheduled machines down. Their agents are removed, and no agent may register from them.
    pub async fn start_maintenance(&mut self, machines: Vec<MachineId>) -> Result<(), CallError> {
        let payload = master::call::StartMaintenance { machines };
        let call = api_call!(master, StartMaintenance, start_maintenance, payload);
        self.submit(call).await.map(drop)
    }

    /// Ends the maintenance of machines that are down.
    pub async fn stop_maintenance(&mut self, machines: Vec<MachineId>) -> Result<(), CallError> {
        let payload = master::call::StopMaintenance { machines };
        let call = api_call!(master, StopMaintenance, stop_maintenance, payload);
        self.submit(call).await.map(drop)
    }
}
