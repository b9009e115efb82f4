//! Steps that change the options, stop instances or wait for them.

use std::collections::BTreeMap;

use proffer_control_api::services::{Accepted, ServiceStatus, UpdateState};
use proffer_packages::Overrides;
use proffer_packages::steps::Subject;

use super::context::Context;
use super::instances::{self, Instance};
use crate::commands::OrFail as _;
use crate::commands::package::deploy;
use crate::commands::package::installation::Installation;
use crate::commands::service::path;
use crate::commands::service::rollout::{self, Rollout};
use crate::commands::workload::decode;
use crate::commands::workload::wait::{Progress, Wait};
use crate::exit::Failure;

pub(super) struct Lifecycle<'a> {
    context: &'a Context<'a>,
    /// The latest version that a step has submitted for each service. A `wait` fails if the scheduler has reverted it.
    versions: BTreeMap<String, u64>,
}

impl<'a> Lifecycle<'a> {
    pub(super) fn new(context: &'a Context<'a>) -> Self {
        let versions = BTreeMap::new();
        Self { context, versions }
    }

    pub(super) async fn set(&mut self, options: Overrides) -> Result<(), Failure> {
        let Context {
            client,
            scheduler,
            name,
            role,
            allows_new_privileges,
            ..
        } = *self.context;
        let existing = Installation::get(client, scheduler, name, Some(role)).await?;
        let options = existing.set_live_options(client, options).await?;
        if options.is_empty() {
            return Ok(());
        }
        let rollouts = deploy::set_options(client, scheduler, &existing, options, allows_new_privileges).await?;
        let targets = rollouts.iter().filter_map(Rollout::target);
        self.versions = targets.map(|(id, version)| (id.to_owned(), version)).collect();
        Ok(())
    }

    pub(super) async fn restart(
        &mut self,
        subject: &Subject,
        outputs: &BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        let (client, id) = (self.context.client, &subject.service);
        let old = self.instances_to_stop(subject, outputs).await?;
        match (&subject.index, &old[..]) {
            (Some(_), [instance]) => {
                let route = format!("{}/instances/{}/restart", path(id), instance.state.index);
                client.change("POST", &route, None).await?;
                self.await_new_tasks(subject, &old, None).await
            }
            _ => {
                let Accepted { version, .. } =
                    decode(client.change("POST", &format!("{}/restart", path(id)), None).await?)?;
                self.versions.insert(id.clone(), version);
                self.await_new_tasks(subject, &old, Some(version)).await
            }
        }
    }

    pub(super) async fn kill(&self, subject: &Subject, outputs: &BTreeMap<String, String>) -> Result<(), Failure> {
        let (cluster, framework) = (&self.context.scheduler.cluster, self.context.framework.as_str());
        let (old, mut operator) = (self.instances_to_stop(subject, outputs).await?, cluster.operator());
        for task in old.iter().filter_map(|instance| instance.task.as_deref()) {
            let killed = operator.kill_task(framework.into(), task.into()).await;
            if let Err(failure) = killed.or_fail(cluster) {
                // The task may have exited by itself.
                let current = instances::of(&self.context.service(&subject.service).await?);
                if current.iter().any(|instance| instance.task.as_deref() == Some(task)) {
                    return Err(failure);
                }
            }
        }
        self.await_new_tasks(subject, &old, None).await
    }

    pub(super) async fn wait(&self, subject: &Subject, outputs: &BTreeMap<String, String>) -> Result<(), Failure> {
        let id = &subject.service;
        if let Some(index) = &subject.index {
            let is_ready =
                |service: &ServiceStatus| Ok(instances::find(id, instances::of(service), index, outputs)?.state.ready);
            return self.poll(subject, "to be ready", is_ready).await;
        }
        let current = self.context.service(id).await?.version;
        let rollout = Rollout::new(id, self.versions.get(id).copied().unwrap_or(current));
        rollout::wait(self.context.client, vec![rollout], Some(subject.timeout_seconds)).await
    }

    async fn instances_to_stop(
        &self,
        subject: &Subject,
        outputs: &BTreeMap<String, String>,
    ) -> Result<Vec<Instance>, Failure> {
        let id = &subject.service;
        let mut selected = instances::of(&self.context.service(id).await?);
        if let Some(index) = &subject.index {
            selected = vec![instances::find(id, selected, index, outputs)?];
        }
        check_reachable(id, &selected)?;
        Ok(selected)
    }

    /// Waits until other tasks run in place of the `old` ones. A rollout of `version` must not fail meanwhile.
    async fn await_new_tasks(&self, subject: &Subject, old: &[Instance], version: Option<u64>) -> Result<(), Failure> {
        let id = &subject.service;
        let is_replaced = |service: &ServiceStatus| {
            let update = &service.update;
            if version.is_some_and(|version| service.version != version || update.state == UpdateState::Paused) {
                let reason = version
                    .and_then(|version| service.rollback_after(version))
                    .or(update.reason.as_deref());
                let reason = reason.unwrap_or("another version has superseded it");
                return Err(Failure::failed(format!("the restart of `{id}` has stopped: {reason}")));
            }
            let mut current = instances::of(service);
            if subject.index.is_some() {
                current.retain(|instance| old.iter().any(|old| old.state.index == instance.state.index));
            }
            check_reachable(id, &current)?;
            let is_new =
                |instance: &Instance| instance.state.running && old.iter().all(|old| old.task != instance.task);
            Ok(current.is_empty() == old.is_empty() && current.iter().all(is_new))
        };
        self.poll(subject, "to run with new tasks", is_replaced).await
    }

    /// Polls a service until the condition holds. It outlasts a failover of the masters or the scheduler.
    async fn poll(
        &self,
        subject: &Subject,
        goal: &str,
        is_done: impl Fn(&ServiceStatus) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let wait = Wait::new(self.context.client, subject.timeout_seconds);
        let watched = rollout::watch(wait, &subject.service, |service, _| {
            self.context.check_own(service)?;
            if is_done(service)? {
                return Ok(Progress::Done(()));
            }
            Ok(Progress::Pending(format!("timed out waiting for it {goal}")))
        });
        watched.await
    }
}

fn check_reachable(id: &str, instances: &[Instance]) -> Result<(), Failure> {
    match instances.iter().find(|instance| instance.is_unreachable) {
        Some(lost) => Err(Failure::unreachable(format!(
            "the agent of {id}.{} is unreachable",
            lost.state.index
        ))),
        None => Ok(()),
    }
}
