//! The comparison of the services with the agents' tasks after a restore of the masters.
//!
//! Each task carries the record of its launch as a label, so a task that the backup lacks can be adopted. A service that
//! was created, updated, scaled or stopped after the backup is frozen until a user changes it or accepts the backup.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::restore::launch_of;
use proffer_proto::v1::TaskState;
use proffer_sdk::Context;
use proffer_sdk::operator::TaskRecord;
use proffer_sdk::restore::Restore;
use serde::{Deserialize, Serialize};

use super::installation_names::{installation_of, installation_of_task};
use super::{Message, Request, RequestError, Services};
use crate::agent_metadata::AgentMetadata;
use crate::generated::GeneratedValues;
use crate::plan::{Input, InstanceId, Launch, LaunchedSidecar, Phase, PortAssignment, ReadinessGates, Service};
use crate::spec::ServiceSpec;
use crate::versions::{Change, Versions};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LaunchLabel {
    /// The version of the specification. Unlike the instance version, it never decreases.
    version: u64,
    checksum: u32,
    instances: u32,
    gates: ReadinessGates,
    ports: Vec<PortAssignment>,
    sidecars: Vec<LaunchedSidecar>,
    /// The generated values, encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    generated: Option<String>,
}

impl LaunchLabel {
    pub(super) fn new(service: &Service, generated: Option<String>, checksum: u32, launch: &Launch) -> Self {
        Self {
            version: service.version,
            checksum,
            instances: service.spec.instances,
            gates: launch.gates,
            ports: launch.ports.clone(),
            sidecars: launch.sidecars.clone(),
            generated,
        }
    }
}

/// The latest task of an instance, as its agent reports it.
struct Reported {
    instance: InstanceId,
    record: TaskRecord,
    label: Option<LaunchLabel>,
}

#[derive(Clone, Copy)]
enum Difference {
    Created,
    Updated,
    Scaled,
    Stopped,
}

/// The source of a held service's specification, which determines the remedies.
#[derive(Clone, Copy)]
enum Source<'a> {
    File,
    /// An installation of a package that the backup has.
    Installation(&'a str),
    NewInstallation(&'a str),
}

impl Source<'_> {
    fn submission(self) -> String {
        match self {
            Self::File => "submit its current file with `proffer service run FILE`".to_owned(),
            Self::Installation(name) => {
                format!("run `proffer package upgrade {name}` with the options that were set since the backup")
            }
            Self::NewInstallation(name) => {
                format!("run `proffer package install PACKAGE --name {name}` with its current options")
            }
        }
    }

    fn removal(self, id: &str) -> String {
        match self {
            Self::File => format!("proffer service rm {id}"),
            Self::Installation(name) | Self::NewInstallation(name) => format!("proffer package rm {name}"),
        }
    }
}

impl Difference {
    fn reason(self, id: &str, source: Source<'_>) -> String {
        let submit = source.submission();
        let keep = format!("To keep its tasks, {submit}.");
        match self {
            Self::Created => format!("The service was created after the backup. {keep} The backup stops them."),
            Self::Updated => format!(
                "The service has tasks of a version that the backup lacks. {keep} The backup starts its own version, \
                 on the present volumes."
            ),
            Self::Scaled => format!(
                "The service was scaled after the backup, or has an additional instance that was to replace another. \
                 {keep} The backup has the earlier size."
            ),
            Self::Stopped => format!(
                "Instances were stopped after the backup, by a user or a drain. Either {submit}, or run `{}`. The \
                 backup starts them again.",
                source.removal(id)
            ),
        }
    }
}

impl Services {
    pub(super) async fn compare_with_agents(&mut self, context: &mut Context<Message>, restore: &mut Restore) {
        let reported = latest_tasks(restore);
        let known = BTreeSet::from_iter(self.plan.launches().map(|launch| launch.task_id.clone()));
        let mut adopted = Vec::new();
        for (id, tasks) in &reported {
            let Some(newest) = newest(tasks) else { continue };
            if let Some(label) = &newest.label {
                self.version_counters.record(id, label.version);
            }
            if let Some(difference) = self.difference_from_backup(restore, newest, tasks, &known) {
                let role = newest.record.role.as_deref().unwrap_or_default();
                let mut reason = difference.reason(id, self.source_of(newest));
                let has_values = newest.label.as_ref().is_some_and(|label| label.generated.is_some());
                if has_values && self.generated_values_of(newest, role).is_none() {
                    reason.push_str(" Generated values that the backup lacks cannot be decrypted, and will be new.");
                }
                restore.hold(id, role, reason);
            }
            if let Some(service) = self.plan.services().get(id).filter(|service| !service.removed) {
                let checksum = service.spec.instance_checksum();
                let own = tasks
                    .iter()
                    .filter(|task| task.record.role.as_deref() == Some(self.role_of(service)));
                adopted.extend(own.filter_map(|task| launch_to_adopt(service, checksum, task)));
            }
        }
        for (id, service) in self.plan.services() {
            if !service.removed {
                restore.hold_for_secrets(id, self.role_of(service), service.spec.secrets());
            }
            if self.may_start_empty(restore, service, reported.get(id).map_or(&[], Vec::as_slice)) {
                let risk = "They may have its data, and with the backup an instance can start with empty volumes.";
                restore.hold_for_missing_agents(id, self.role_of(service), risk);
            }
        }

        if !adopted.is_empty() {
            self.adopt_launches(context, restore, adopted).await;
        }
        if restore.held() != *self.plan.frozen() {
            self.step(context, Input::Frozen(restore.held()));
        }
        self.run_deferred_effects(context).await;
    }

    fn source_of<'a>(&self, task: &'a Reported) -> Source<'a> {
        let Some(name) = installation_of_task(&task.instance.service, &task.record.task) else {
            return Source::File;
        };
        let mut services = self.plan.services().values();
        if services.any(|service| installation_of(&service.spec) == Some(name)) {
            Source::Installation(name)
        } else {
            Source::NewInstallation(name)
        }
    }

    pub(super) fn seal_generated_values(&self, service: &Service) -> Option<String> {
        let values = self.generated_values(&service.spec.id);
        self.store
            .label_key()?
            .seal(self.role_of(service), &service.spec, values)
    }

    fn generated_values_of(&self, task: &Reported, role: &str) -> Option<GeneratedValues> {
        let sealed = task.label.as_ref()?.generated.as_ref()?;
        self.store.label_key()?.open(role, &task.instance.service, sealed)
    }

    /// Returns the stored values of a service, and those that only its tasks have after a restore.
    pub(super) fn latest_generated_values(
        &self,
        context: &mut Context<Message>,
        spec: &ServiceSpec,
    ) -> GeneratedValues {
        let mut stored = self.generated_values(&spec.id);
        let Some(restore) = context.restore() else {
            return stored;
        };
        let tasks = latest_tasks(restore).remove(&spec.id).unwrap_or_default();
        let given = newest(&tasks).and_then(|task| self.generated_values_of(task, spec.role_or(self.roles.own())));
        let Some(mut given) = given.filter(|given| given.check(&spec.generated).is_ok()) else {
            return stored;
        };
        if restore.is_held(&spec.id) {
            given.inherit(&stored);
            return given;
        }
        // The volumes outlast a decision for the backup, and their data still needs the values.
        if spec.is_stateful() {
            stored.inherit(&given);
        }
        stored
    }

    async fn adopt_launches(&mut self, context: &mut Context<Message>, restore: &Restore, launches: Vec<Launch>) {
        if let Err(error) = self.store.save_launches(&launches).await {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to store the records of adopted tasks"
            );
        }
        // No service may act on a part of its tasks.
        let mut frozen = &restore.held() | self.plan.frozen();
        frozen.extend(launches.iter().map(|launch| launch.instance.service.clone()));
        self.step(context, Input::Frozen(frozen));
        for launch in launches {
            tracing::info!(task_id = launch.task_id, "adopting a task that the backup lacks");
            self.step(context, Input::Found(launch));
        }
    }

    fn difference_from_backup(
        &self,
        restore: &Restore,
        newest: &Reported,
        tasks: &[Reported],
        known: &BTreeSet<String>,
    ) -> Option<Difference> {
        let is_unknown = |task: &Reported| task.record.is_live() && !known.contains(&task.record.task.task_id.value);
        let Some(service) = self.plan.services().get(&newest.instance.service) else {
            let was_rebooted = newest.record.task.state() == TaskState::TaskGone;
            return (was_rebooted || tasks.iter().any(is_unknown)).then_some(Difference::Created);
        };

        let checksum = service.spec.instance_checksum();
        let has_other_spec = |task: &Reported| task.label.as_ref().is_none_or(|label| label.checksum != checksum);
        let later = newest.label.as_ref().filter(|label| label.version > service.version);
        // A service that was removed and created again from the same file differs only in its generated values.
        let given = self.generated_values_of(newest, self.role_of(service));
        if given.is_some_and(|given| !self.generated_values(&service.spec.id).includes(&given)) {
            return Some(Difference::Updated);
        }
        if later.is_some() && has_other_spec(newest)
            || tasks.iter().any(|task| is_unknown(task) && has_other_spec(task))
        {
            return Some(Difference::Updated);
        }

        let has_live_task = tasks.iter().any(|task| task.record.is_live());
        let was_stopped = |task: &Reported| {
            let was_killed = task.record.task.state() == TaskState::TaskKilled
                && task.record.ended_before(restore.time())
                && task.record.status().is_none_or(|status| status.healthy != Some(false));
            (was_killed || restore.was_being_killed(&task.record.task.task_id))
                && !is_running(service, task.instance.index)
                && !is_routine_stop(&service.spec, task.instance.index, has_live_task)
        };
        if service.spec.per_agent {
            return tasks.iter().any(was_stopped).then_some(Difference::Stopped);
        }

        let is_wanted = |task: &Reported| service.is_wanted(task.instance.index);
        // The autoscaler stops instances without a user's decision.
        let is_fixed = service.spec.autoscale.is_none();
        if tasks.iter().any(|task| is_unknown(task) && !is_wanted(task))
            || is_fixed && later.is_some_and(|label| label.instances != service.spec.instances)
        {
            return Some(Difference::Scaled);
        }
        tasks
            .iter()
            .any(|task| is_wanted(task) && was_stopped(task))
            .then_some(Difference::Stopped)
    }

    /// Returns true if an instance without a task would get new volumes without a user's command.
    fn may_start_empty(&self, restore: &Restore, service: &Service, tasks: &[Reported]) -> bool {
        let is_at_risk = |index: u32| {
            let record = self.plan.volume_sets().of(&InstanceId::new(&service.spec.id, index));
            let times_out = service.spec.persistence.replace_after_seconds.is_some();
            !tasks
                .iter()
                .any(|task| task.instance.index == index && task.record.is_live())
                && record.is_none_or(|record| times_out && restore.is_missing(&record.agent.agent_id))
        };
        service.spec.is_stateful() && service.member_indices().any(is_at_risk)
    }

    /// Refuses a change of a held service that would return it to an older version. Otherwise the change continues on
    /// the blue-green side of the newest tasks.
    pub(super) fn check_held_change(
        &self,
        context: &mut Context<Message>,
        request: &Request,
        after: &mut Versions,
    ) -> Result<(), RequestError> {
        let id = &request.id;
        let Some(restore) = context.restore().filter(|restore| restore.is_held(id)) else {
            return Ok(());
        };
        let tasks = latest_tasks(restore).remove(id).unwrap_or_default();
        let newest = newest(&tasks);

        let checksum = after.current.spec.instance_checksum();
        let is_running = newest
            .and_then(|task| task.label.as_ref())
            .is_none_or(|label| label.checksum == checksum);
        let is_from_backup = self
            .versions
            .get(id)
            .is_some_and(|stored| stored.current.spec.instance_checksum() == checksum);
        // A team must not end the hold on another's service by taking its name.
        let role = after.current.spec.role_or(self.roles.own());
        let is_owner = newest.is_none_or(|task| task.record.role.as_deref() == Some(role));
        let states_intent = matches!(request.change, Change::Spec(_) | Change::Scale(_)) && request.is_from_user();
        // A request that names the backup's version has edited that, and so would undo the later changes.
        let newest_version = newest.and_then(|task| Some(task.label.as_ref()?.version));
        let edits_backup = request
            .expected
            .is_some_and(|base| base > 0 && Some(base) < newest_version);
        if !states_intent || !is_owner || (is_from_backup || edits_backup) && !is_running {
            return Err(RequestError::conflict(format!(
                "`{id}` is held after a restore, and this change would replace its tasks; submit its current file or \
                 package options, or accept the backup as `proffer status` describes"
            )));
        }

        // No rollback may start the backup's version on newer data by default.
        if !is_from_backup {
            after.stable = None;
            after.gap_before = Some(after.current.version);
        }
        if let Some(index) = newest.map(|task| task.instance.index) {
            after.base = index - Service::ordinal(index);
        }
        Ok(())
    }
}

/// Returns the latest task of each instance since the backup, by service.
fn latest_tasks(restore: &Restore) -> BTreeMap<String, Vec<Reported>> {
    let mut records = Vec::from_iter(
        restore
            .tasks()
            .filter(|record| !record.ended_before(restore.backup_time())),
    );
    records.sort_by_key(|record| (record.is_live(), record.started_at));
    let by_instance = records
        .into_iter()
        .filter_map(|record| Some((InstanceId::from_task_id(&record.task.task_id.value)?, record)));

    let mut by_service: BTreeMap<String, Vec<Reported>> = BTreeMap::new();
    for (instance, record) in BTreeMap::from_iter(by_instance) {
        let tasks = by_service.entry(instance.service.clone()).or_default();
        tasks.push(Reported {
            instance,
            label: launch_of(&record.task),
            record: record.clone(),
        });
    }
    by_service
}

/// Returns the task with the highest version. Killed ones come last, because their update may have been rolled back.
fn newest(tasks: &[Reported]) -> Option<&Reported> {
    tasks.iter().max_by_key(|task| {
        let version = task.label.as_ref().map(|label| label.version);
        (
            task.record.is_live(),
            task.record.task.state() != TaskState::TaskKilled,
            version,
        )
    })
}

/// Returns true if the autoscaler or a change of the agents explains why an instance was stopped.
fn is_routine_stop(spec: &ServiceSpec, index: u32, has_live_task: bool) -> bool {
    match &spec.autoscale {
        Some(autoscale) => Service::ordinal(index) >= autoscale.min,
        None => spec.per_agent && has_live_task,
    }
}

/// Returns true if an instance has a task that the masters have confirmed.
fn is_running(service: &Service, index: u32) -> bool {
    let slot = service.slots.get(&index);
    slot.is_some_and(|slot| {
        slot.task.is_some() && slot.is_reconciled && !matches!(slot.phase, Phase::Unreachable { .. })
    })
}

/// Returns the record that a live task must get, unless it has that already. `checksum` is that of the service.
fn launch_to_adopt(service: &Service, checksum: u32, task: &Reported) -> Option<Launch> {
    let label = task.label.as_ref().filter(|_| task.record.is_live())?;
    let task_id = &task.record.task.task_id.value;
    let is_current = label.checksum == checksum;

    let recorded = service
        .slots
        .get(&task.instance.index)
        .and_then(|slot| slot.task.as_ref());
    if let Some(recorded) = recorded.filter(|recorded| recorded.task_id == *task_id) {
        let was_submitted = service.is_frozen() && is_current && recorded.version != service.instance_version;
        return was_submitted.then(|| Launch {
            version: service.instance_version,
            ..recorded.clone()
        });
    }
    if is_running(service, task.instance.index) {
        return None;
    }

    let version = if is_current {
        service.instance_version
    } else if label.version == service.instance_version {
        // A service that was removed and created again may have counted from the start.
        0
    } else {
        label.version
    };
    Some(Launch {
        task_id: task_id.clone(),
        instance: task.instance.clone(),
        version,
        agent: AgentMetadata {
            agent_id: task.record.task.agent_id.value.clone(),
            hostname: task.record.hostname.clone().unwrap_or_default(),
            ..AgentMetadata::default()
        },
        gates: label.gates,
        ports: label.ports.clone(),
        sidecars: label.sidecars.clone(),
        addresses: BTreeMap::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_is_no_routine_stop() {
        let spec = |fields: &str| ServiceSpec::from_yaml(&format!("{{id: a, command: x, {fields}}}")).unwrap();
        let per_agent = spec("instances: per-agent");
        assert!(is_routine_stop(&per_agent, 0, true) && !is_routine_stop(&per_agent, 0, false));
        let autoscaled = spec("autoscale: {min: 1, max: 3, cpu: 0.5}");
        assert!(is_routine_stop(&autoscaled, 1, true) && !is_routine_stop(&autoscaled, 0, false));
        assert!(!is_routine_stop(&spec("instances: 2"), 1, true));
    }

    #[test]
    fn a_recorded_label_opens_whole() {
        let text = r#"{"version":3,"checksum":7,"instances":2,"gates":{"health":true,"readiness":false},"ports":[{"name":"http","port":31000}],"sidecars":[{"name":"tail"}],"generated":"AAAA"}"#;
        let label: LaunchLabel = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&label).unwrap(), text);
    }
}
