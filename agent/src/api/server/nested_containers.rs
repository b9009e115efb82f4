//! The operator API's "nested container" calls. Mesos uses that name for what this agent calls an *exec session*: an
//! additional program that an operator runs in a task's container. The calls launch, attach to, wait for, kill and
//! remove such sessions.
#![allow(deprecated, reason = "the v1 API has two names for these calls, and both are served")]

use proffer_proto::v1;
use proffer_proto::v1::agent::call::Type;
use proffer_proto::v1::agent::{Call, Response, call};
use tonic::Status;

use super::authorization::{CallerPermissions, container_owner};
use super::{Api, acquire, missing};
use crate::api::sessions::{self, OutputStream, SessionId, Target};
use crate::spec::ContainerId;

impl Api {
    /// Handles the calls whose response is an output stream.
    pub(super) async fn stream(&self, permissions: &CallerPermissions, call: Call) -> Result<OutputStream, Status> {
        match call.r#type() {
            Type::LaunchNestedContainerSession => {
                let request = call.launch_nested_container_session;
                self.launch_session(
                    permissions,
                    request.ok_or_else(|| missing("launch_nested_container_session"))?,
                )
                .await
            }
            Type::AttachContainerOutput => {
                let request = call.attach_container_output;
                self.attach_output(permissions, request.ok_or_else(|| missing("attach_container_output"))?)
                    .await
            }
            other => Err(Status::invalid_argument(format!(
                "type: {} has no output stream; use LAUNCH_NESTED_CONTAINER_SESSION or ATTACH_CONTAINER_OUTPUT",
                other.as_str_name()
            ))),
        }
    }

    async fn launch_session(
        &self,
        permissions: &CallerPermissions,
        request: call::LaunchNestedContainerSession,
    ) -> Result<OutputStream, Status> {
        let (parent, nested) = sessions::split_container_id(&request.container_id)?;
        let nested = nested.ok_or_else(|| {
            Status::invalid_argument("container_id.parent: must name the container in which the program is to run")
        })?;
        let target = self.target(parent, "container_id.parent").await?;
        let shares = &self.launcher.shares;
        let permit = acquire(&shares.sessions, permissions, shares.find_team(&target.container))?;
        self.sessions
            .launch(&self.launcher, target, nested, request, permit)
            .await
    }

    async fn attach_output(
        &self,
        permissions: &CallerPermissions,
        request: call::AttachContainerOutput,
    ) -> Result<OutputStream, Status> {
        let (mut container, nested) = sessions::split_container_id(&request.container_id)?;
        if let Some(pod_task_container) = self.pod_task_container(&request.container_id) {
            container = pod_task_container;
        } else if nested.is_some() {
            let text =
                "container_id.parent: must be unset; a session's output goes only to the caller that launched it";
            return Err(Status::invalid_argument(text));
        }
        let target = self.target(container, "container_id").await?;
        let spec = target.container_spec(&self.launcher)?;
        let containerizer = self.launcher.containerizer.clone();
        let shares = &self.launcher.shares;
        let permit = acquire(&shares.streams, permissions, shares.find_team(&target.container))?;
        Ok(sessions::follow(containerizer, target.container, spec.sandbox, permit))
    }

    /// If `id` names the container of a task in a pod, returns the agent's internal ID for that container. The API IDs
    /// of pod tasks and of exec sessions look alike: both have a parent.
    pub(super) fn pod_task_container(&self, id: &v1::ContainerId) -> Option<ContainerId> {
        let container = ContainerId(id.to_string());
        let exists = id.parent.is_some() && self.launcher.containerizer.contains(&container);
        exists.then_some(container)
    }

    /// Finds the running task or executor that owns a container. `field` names the request field in error messages.
    async fn target(&self, container: ContainerId, field: &str) -> Result<Target, Status> {
        let id = container.clone();
        let found = self.inspect(move |core| {
            let owner = container_owner(core, &id)?;
            let framework = core
                .frameworks()
                .find(|info| info.id.as_ref().is_some_and(|found| found.value == owner.framework))?
                .clone();
            if let Some((_, task_info, shares)) = core.executor_of(&id) {
                let is_running = true;
                return Some((is_running, owner, framework, task_info, Some(shares)));
            }
            let (_, task) = core.tasks().find(|(_, task)| task.container == id)?;
            let is_running = task.pid().is_some();
            Some((is_running, owner, framework, task.info.clone(), None))
        });
        let (is_running, owner, framework, task, shares) = found
            .await?
            .ok_or_else(|| Status::not_found(format!("{field}: no container is named {container}")))?;
        if !is_running {
            return Err(Status::failed_precondition(format!(
                "{field}: {container} is not running"
            )));
        }
        Ok(Target {
            container,
            owner,
            framework,
            task,
            shares,
        })
    }

    pub(super) async fn wait_container(&self, call: Call, reply: &mut Response) -> Result<(), Status> {
        let kind = call.r#type();
        let request = call.wait_nested_container.map(|wait| wait.container_id);
        let request = request.or(call.wait_container.map(|wait| wait.container_id));
        let session = self.sessions.find(&nested(request, "wait_container")?)?;
        let exit_status = session.wait().await.wait_status();
        match kind {
            Type::WaitContainer => reply.wait_container.get_or_insert_default().exit_status = exit_status,
            _ => reply.wait_nested_container.get_or_insert_default().exit_status = exit_status,
        }
        Ok(())
    }

    pub(super) fn kill_container(&self, call: Call) -> Result<(), Status> {
        let nested_kill = call.kill_nested_container.map(|kill| (kill.container_id, kill.signal));
        let request = nested_kill.or(call.kill_container.map(|kill| (kill.container_id, kill.signal)));
        let (id, signal) = request.ok_or_else(|| missing("kill_container"))?;
        let signal = signal.unwrap_or(libc::SIGKILL);
        if !(1..=64).contains(&signal) {
            return Err(Status::invalid_argument(format!(
                "signal: {signal} is not between 1 and 64"
            )));
        }
        self.sessions.find(&nested(Some(id), "kill_container")?)?.signal(signal)
    }

    pub(super) fn remove_container(&self, call: Call) -> Result<(), Status> {
        let request = call.remove_nested_container.map(|remove| remove.container_id);
        let request = request.or(call.remove_container.map(|remove| remove.container_id));
        self.sessions.remove(&nested(request, "remove_container")?)
    }
}

fn nested(id: Option<v1::ContainerId>, field: &str) -> Result<SessionId, Status> {
    let (_, nested) = sessions::split_container_id(&id.ok_or_else(|| missing(field))?)?;
    nested.ok_or_else(|| {
        Status::invalid_argument(
            "container_id.parent: must be set; a task's container can be stopped only through its framework",
        )
    })
}
