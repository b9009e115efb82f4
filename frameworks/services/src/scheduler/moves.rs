//! Moves of an instance with its volumes to another agent.
//!
//! 1. The scheduler reserves resources and creates empty volumes on the target, while the instance still runs.
//! 2. The plan stops the instance, and keeps it stopped.
//! 3. The client copies and verifies the data, and then commits the move.
//! 4. The target becomes the instance's record, and the source obsolete.
//!
//! Each step is one write. Until the commit the source is unchanged, so a move can be repeated or cancelled.

use proffer_proto::Rejection;
use proffer_sdk::Context;

use super::message::{MoveAction, MoveRequest};
use super::{ChangeError, Message, Services};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{InstanceAction, InstanceId, Service};
use crate::versions::Change;

impl Services {
    pub(super) async fn move_instance(
        &mut self,
        context: &mut Context<Message>,
        request: MoveRequest,
    ) -> Result<(), ChangeError> {
        let MoveRequest {
            instance,
            action,
            caller,
        } = request;
        self.admit(context, &caller, &instance.service, Change::Restart).await?;
        let service = self.plan.services().get(&instance.service);
        let service = service.ok_or_else(|| ChangeError::Unknown(instance.service.clone()))?;
        let kind = match action {
            MoveAction::Begin(_) => "move-requested",
            MoveAction::Commit(_) => "moved",
            MoveAction::Cancel => "move-cancelled",
        };
        if let Some(record) = self.check_move(service, &instance, action)? {
            self.store_volume_set(context, record).await?;
            tracing::info!(%instance, kind, "instance change accepted");
            context.report(kind, &instance.service, &format!("instance {}", instance.index));
        }
        Ok(())
    }

    /// Returns the record to store, or `None` if the action has been carried out before.
    fn check_move(
        &self,
        service: &Service,
        instance: &InstanceId,
        action: MoveAction,
    ) -> Result<Option<VolumeSet>, Rejection> {
        let index = instance.index;
        let reject =
            |problem: &str, accepted: &str| Rejection::new("index", format!("is {index}, {problem}"), accepted);
        let source = self.plan.volume_sets().of(instance);
        let source = source.filter(|set| set.exists && !set.volumes.is_empty() && service.slots.contains_key(&index));
        let source = source.ok_or_else(|| reject("which has no volumes", "an instance with persistent volumes"))?;
        let mut requests = service.stop_requests();
        let is_replaced = requests.any(|request| request.index == index && request.action == InstanceAction::Replace);
        Ok(match (action, source.move_target.as_deref()) {
            (MoveAction::Begin(_), _) if is_replaced => {
                return Err(reject(
                    "which is being replaced",
                    "another instance, or cancel the replacement",
                ));
            }
            (MoveAction::Begin(_), _) if !self.trusts_record(service, index) => {
                let accepted = format!(
                    "an instance that `proffer why {}` does not show as held",
                    instance.service
                );
                return Err(reject("whose current volumes are not known", &accepted));
            }
            (MoveAction::Begin(agent), None) => (agent.agent_id != source.agent.agent_id).then(|| {
                let id = source.generation().moved().id(super::stable_placement::random_suffix());
                VolumeSet {
                    move_target: Some(Box::new(VolumeSet {
                        role: source.role.clone(),
                        ..VolumeSet::new(&id, instance.clone(), agent)
                    })),
                    ..source.clone()
                }
            }),
            (MoveAction::Begin(agent), Some(target)) if agent.agent_id == target.agent.agent_id => None,
            (MoveAction::Begin(_), Some(target)) => {
                let accepted = format!("that agent, or run `proffer service move {instance} --cancel` first");
                return Err(reject(
                    &format!("which is being moved to {}", target.agent.hostname),
                    &accepted,
                ));
            }
            (MoveAction::Cancel, Some(target)) => Some(VolumeSet {
                obsolete: true,
                // They may exist even if no offer has confirmed them.
                exists: !target.volumes.is_empty(),
                ..target.clone()
            }),
            (MoveAction::Commit(id), _) if id == source.id => None,
            (MoveAction::Commit(id), Some(target)) if id == target.id && target.exists && !service.has_task(index) => {
                Some(VolumeSet {
                    placed_at_ms: None,
                    is_empty: source.is_empty,
                    generated: source.generated.clone(),
                    ..target.clone()
                })
            }
            (MoveAction::Commit(id), Some(_)) => {
                let accepted = "the id of the current move, once its stage is `copying`";
                return Err(Rejection::new("id", format!("is {id:?}"), accepted));
            }
            (_, None) => return Err(reject("which is not being moved", "an instance that is being moved")),
        })
    }
}
