//! Moves of an instance with its volumes to another agent.
//!
//! 1. The scheduler reserves resources and creates empty volumes on the target, while the instance still runs.
//! 2. The plan stops the instance, and keeps it stopped.
//! 3. The client copies and verifies the data, and then commits the move.
//! 4. The target becomes the instance's record, and the source obsolete.
//!
//! Each step is one write. Until the commit the source is unchanged, so a move can be repeated or cancelled.

use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_sdk::{Caller, Context};

use super::admission::Facts;
use super::message::{MoveAction, MoveOutcome};
use super::{Message, Request, RequestError, Services, unknown_service};
use crate::agent_metadata::AgentMetadata;
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{InstanceAction, InstanceId, Service};
use crate::versions::Change;

impl Services {
    pub(crate) async fn move_instance(
        &mut self,
        context: &mut Context<Message>,
        request: Request,
        facts: Facts,
        index: u32,
        action: MoveAction,
    ) -> Result<MoveOutcome, RequestError> {
        let instance = InstanceId::new(&request.id, index);
        let (kind, record) = match action {
            MoveAction::Begin(agent) => {
                self.admit(context, &request, facts).await?;
                ("move-requested", self.begin_move(&instance, agent)?)
            }
            MoveAction::Commit(id) => {
                self.authorize(context, &request.caller, &instance.service, Change::Restart)
                    .await?;
                ("moved", self.commit_move(&instance, &id)?)
            }
            MoveAction::Cancel { is_confirmed } => {
                let (source, target) = self.move_to_cancel(&request.caller, &instance)?;
                let service = self.plan.services().get(&instance.service);
                let runs = service.is_some_and(|service| service.has_task(instance.index));
                if target.exists && !runs && !is_confirmed {
                    return Ok(MoveOutcome::Unconfirmed(Box::new(source.clone())));
                }
                let obsolete = VolumeSet {
                    obsolete: true,
                    // They may exist even if no offer has confirmed them.
                    exists: !target.volumes.is_empty(),
                    ..target.clone()
                };
                ("move-cancelled", Some(obsolete))
            }
        };
        if let Some(record) = record {
            self.store_volume_set(context, record).await?;
            tracing::info!(%instance, kind, "instance change accepted");
            context.report(kind, &instance.service, &format!("instance {}", instance.index));
        }
        Ok(MoveOutcome::Done)
    }

    /// The source and the target of a move. Their service may have been removed or scaled down since it began.
    fn move_to_cancel(&self, caller: &Caller, instance: &InstanceId) -> Result<(&VolumeSet, &VolumeSet), RequestError> {
        let role = self.owner(&instance.service).filter(|role| caller.lists_in(role));
        let role = role.ok_or_else(|| unknown_service(&instance.service))?;
        caller.record_change(&instance.service, role);
        caller.require(Right::Run, role)?;
        let source = self.plan.volume_sets().of(instance);
        let both = source.and_then(|source| Some((source, source.move_target.as_deref()?)));
        Ok(both.ok_or_else(|| not_moving(instance))?)
    }

    fn move_source(&self, instance: &InstanceId) -> Result<(&Service, &VolumeSet), RequestError> {
        let service = self.plan.services().get(&instance.service);
        let service = service.ok_or_else(|| unknown_service(&instance.service))?;
        let source = self.plan.volume_sets().of(instance);
        let is_listed = service.slots.contains_key(&instance.index);
        let source = source.filter(|set| set.exists && !set.volumes.is_empty() && is_listed);
        let source =
            source.ok_or_else(|| reject(instance, "which has no volumes", "an instance with persistent volumes"))?;
        Ok((service, source))
    }

    /// Returns the record to store, or `None` if the move has begun or finished before.
    fn begin_move(&self, instance: &InstanceId, agent: AgentMetadata) -> Result<Option<VolumeSet>, RequestError> {
        let (service, source) = self.move_source(instance)?;
        let index = instance.index;
        let mut requests = service.stop_requests();
        let is_replaced = requests.any(|request| request.index == index && request.action == InstanceAction::Replace);
        if is_replaced {
            let accepted = "another instance, or cancel the replacement";
            return Err(reject(instance, "which is being replaced", accepted).into());
        }
        if !self.trusts_record(service, index) {
            let accepted = format!(
                "an instance that `proffer why {}` does not show as held",
                instance.service
            );
            return Err(reject(instance, "whose current volumes are not known", &accepted).into());
        }
        match source.move_target.as_deref() {
            None => Ok((agent.agent_id != source.agent.agent_id).then(|| {
                let id = source.generation().moved().id(super::stable_placement::random_suffix());
                VolumeSet {
                    move_target: Some(Box::new(VolumeSet {
                        role: source.role.clone(),
                        ..VolumeSet::new(&id, instance.clone(), agent)
                    })),
                    ..source.clone()
                }
            })),
            Some(target) if agent.agent_id == target.agent.agent_id => Ok(None),
            Some(target) => {
                let problem = format!("which is being moved to {}", target.agent.hostname);
                let accepted = format!("that agent, or run `proffer service move {instance} --cancel` first");
                Err(reject(instance, &problem, &accepted).into())
            }
        }
    }

    /// Returns the record to store, or `None` if the move has been committed before.
    fn commit_move(&self, instance: &InstanceId, id: &str) -> Result<Option<VolumeSet>, RequestError> {
        let (service, source) = self.move_source(instance)?;
        if id == source.id {
            return Ok(None);
        }
        let target = source.move_target.as_deref().ok_or_else(|| not_moving(instance))?;
        if id != target.id || !target.exists || service.has_task(instance.index) {
            let accepted = "the id of the current move, once its stage is `copying`";
            return Err(Rejection::new("id", format!("is {id:?}"), accepted).into());
        }
        Ok(Some(VolumeSet {
            placed_at_ms: None,
            is_empty: source.is_empty,
            generated: source.generated.clone(),
            ..target.clone()
        }))
    }
}

fn reject(instance: &InstanceId, problem: &str, accepted: &str) -> Rejection {
    Rejection::new("index", format!("is {}, {problem}", instance.index), accepted)
}

fn not_moving(instance: &InstanceId) -> Rejection {
    reject(instance, "which is not being moved", "an instance that is being moved")
}
