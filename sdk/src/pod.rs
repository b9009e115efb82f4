//! Pods: a main task and its sidecars on one agent.

use proffer_proto::v1::offer::{Operation, operation};
use proffer_proto::v1::volume::{self, source};
use proffer_proto::v1::{
    ContainerInfo, ExecutorInfo, Label, Labels, NetworkInfo, Resource, TaskGroupInfo, TaskId, TaskInfo, Volume,
    container_info, executor_info,
};

use crate::offers::{Placement, TaskShape, rounded_up};
use crate::operations;
use crate::task::Task;

/// Tasks that run together on one agent, launched with LAUNCH_GROUP on the default executor.
///
/// The main task gets the ports, and any resources of the placement that the sidecars do not need. A sidecar added with
/// [`sidecar`](Self::sidecar) joins the main task's group: if one task of the group fails or is killed, the agent kills
/// the others. A sidecar added with [`independent_sidecar`](Self::independent_sidecar) shares the pod but terminates
/// independently. When a task finishes successfully, the others keep running until the scheduler kills them.
///
/// ```
/// use proffer_sdk::offers::Matcher;
/// use proffer_sdk::{Pod, Task, testing};
///
/// let web = Task::command("web", "exec ./serve --port $PORT_HTTP > shared/log").cpus(0.5).mem(64.0).port("http");
/// let tail = Task::command("tail", "exec tail -F shared/log").cpus(0.1).mem(16.0);
/// let pod = Pod::new("web-1", web).sidecar(tail);
///
/// let offers = [testing::offer("o1", "agent1", 1.0, 128.0, 31000..=31001)];
/// let place = Matcher::new(&offers).place(&pod.shape()).unwrap();
/// let operations = pod.at(&place);
/// assert_eq!(operations[0].launch_group.as_ref().unwrap().task_group.tasks.len(), 2);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Pod {
    id: String,
    shared_disk_mib: Option<f64>,
    networks: Vec<NetworkInfo>,
    labels: Vec<Label>,
    main: Task,
    sidecars: Vec<Sidecar>,
}

#[derive(Debug, Clone, PartialEq)]
struct Sidecar {
    task: Task,
    /// True if the sidecar fails independently of the main task. See [`Pod::independent_sidecar`].
    independent: bool,
}

impl Pod {
    /// Creates a pod with only its main task. The id must differ from every executor id on the agent.
    pub fn new(id: impl Into<String>, main: impl Into<Task>) -> Self {
        Pod {
            id: id.into(),
            shared_disk_mib: None,
            networks: Vec::new(),
            labels: Vec::new(),
            main: main.into(),
            sidecars: Vec::new(),
        }
    }

    /// Adds a sidecar that fails together with the main task. It has no ports of its own, and receives those of the
    /// main task.
    pub fn sidecar(self, task: impl Into<Task>) -> Self {
        self.with(task.into(), /* independent */ false)
    }

    /// Adds a sidecar whose failure does not affect the other tasks, and which survives theirs.
    pub fn independent_sidecar(self, task: impl Into<Task>) -> Self {
        self.with(task.into(), /* independent */ true)
    }

    /// Limits the size of the shared directories, in MiB. The default is no limit.
    pub fn shared_disk(mut self, disk_mib: f64) -> Self {
        self.shared_disk_mib = Some(disk_mib);
        self
    }

    /// Sets the networks that the tasks share. The default is the host's network. The main task's host ports can be
    /// mapped into them.
    pub fn networks(mut self, networks: Vec<NetworkInfo>) -> Self {
        self.networks = networks;
        self
    }

    /// Sets the labels of the pod's executor.
    pub fn labels(mut self, labels: Vec<Label>) -> Self {
        self.labels = labels;
        self
    }

    /// Returns the task ids, starting with the main task's.
    pub fn task_ids(&self) -> impl Iterator<Item = &TaskId> {
        let sidecars = self.sidecars.iter().map(|sidecar| sidecar.task.id());
        std::iter::once(self.main.id()).chain(sidecars)
    }

    /// Returns the requirements of the whole pod. Constraints, role and strategy come from the main task.
    pub fn shape(&self) -> TaskShape {
        let mut shape = self.main.shape().clone();
        let sidecars = self.sidecars.iter().flat_map(|sidecar| &sidecar.task.shape().scalars);
        let shared = self.shared_disk_mib.map(|disk| ("disk", disk));
        let additional = sidecars.map(|(name, amount)| (name.as_str(), *amount)).chain(shared);
        for (name, amount) in additional {
            let sum = shape.scalars.entry(name.to_owned()).or_default();
            *sum = round_like_matcher(*sum) + round_like_matcher(amount);
        }
        shape
    }

    /// Returns the operations that launch the pod on a placement of its [`shape`](Self::shape).
    pub fn at(self, placement: &Placement) -> Vec<Operation> {
        let mut remaining = placement.resources.clone();
        let mut take = |name: &str, amount: f64| operations::carve(&mut remaining, name, amount).unwrap_or_default();
        let executor = ExecutorInfo {
            r#type: Some(executor_info::Type::Default.into()),
            executor_id: self.id.into(),
            resources: self.shared_disk_mib.map(|disk| take("disk", disk)).unwrap_or_default(),
            container: (!self.networks.is_empty()).then(|| {
                Box::new(ContainerInfo {
                    r#type: container_info::Type::Mesos.into(),
                    network_infos: self.networks,
                    ..ContainerInfo::default()
                })
            }),
            labels: (!self.labels.is_empty()).then_some(Labels { labels: self.labels }),
            ..ExecutorInfo::default()
        };
        let (mut together, mut independent) = (Vec::new(), Vec::new());
        for sidecar in self.sidecars {
            let scalars = &sidecar.task.shape().scalars;
            let resources: Vec<Resource> = scalars.iter().flat_map(|(name, amount)| take(name, *amount)).collect();
            let info = sidecar.task.into_sidecar_info(&self.main, placement, resources);
            if sidecar.independent {
                independent.push(vec![info]);
            } else {
                together.push(info);
            }
        }
        together.insert(0, self.main.with_resources(remaining).at(placement));
        let groups = std::iter::once(together).chain(independent);
        groups.map(|tasks| launch_group(&executor, tasks)).collect()
    }

    fn with(mut self, task: Task, independent: bool) -> Self {
        self.sidecars.push(Sidecar { task, independent });
        self
    }
}

/// Builds a volume that mounts a directory shared within the pod. Tasks that use the same `name` see the same files.
///
/// ```
/// let volume = proffer_sdk::pod::shared("logs", "shared/logs");
/// assert_eq!(volume.container_path, "shared/logs");
/// ```
pub fn shared(name: &str, container_path: &str) -> Volume {
    Volume {
        container_path: container_path.to_owned(),
        mode: volume::Mode::Rw.into(),
        source: Some(volume::Source {
            r#type: Some(source::Type::SandboxPath.into()),
            sandbox_path: Some(source::SandboxPath {
                r#type: Some(source::sandbox_path::Type::Parent.into()),
                path: name.to_owned(),
            }),
            ..volume::Source::default()
        }),
        ..Volume::default()
    }
}

fn launch_group(executor: &ExecutorInfo, tasks: Vec<TaskInfo>) -> Operation {
    Operation {
        r#type: Some(operation::Type::LaunchGroup.into()),
        launch_group: Some(Box::new(operation::LaunchGroup {
            executor: executor.clone(),
            task_group: TaskGroupInfo { tasks },
        })),
        ..Operation::default()
    }
}

/// Rounds like the matcher. An invalid amount is left for the matcher to reject.
fn round_like_matcher(amount: f64) -> f64 {
    rounded_up(amount).map_or(amount, |amount| amount.thousandths() as f64 / 1_000.0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::offers::Matcher;
    use crate::testing;

    fn pod() -> Pod {
        let main = Task::command("web", "serve")
            .cpus(0.5)
            .mem(64.0)
            .disk(10.0)
            .port("http");
        let tail = Task::command("tail", "tail").cpus(0.1).mem(16.0);
        let push = Task::command("push", "push").cpus(0.2).mem(8.0).disk(1.5);
        Pod::new("web-1", main)
            .sidecar(tail)
            .independent_sidecar(push)
            .shared_disk(32.0)
    }

    fn amounts(resources: &[Resource]) -> BTreeMap<&str, f64> {
        let scalars = resources
            .iter()
            .filter_map(|one| Some((one.name.as_str(), one.scalar?.value)));
        scalars.collect()
    }

    #[test]
    fn a_pod_needs_the_sum_of_its_parts_and_divides_it_among_them() {
        let offers = [testing::offer("o1", "a1", 4.0, 512.0, 31000..=31009)];
        let shape = pod().shape();
        let wanted = [("cpus", 0.8), ("disk", 43.5), ("mem", 88.0)];
        assert_eq!(
            shape.scalars,
            wanted.map(|(name, amount)| (name.to_owned(), amount)).into()
        );
        let place = Matcher::new(&offers).place(&shape).unwrap();
        let operations = pod().at(&place);
        let groups: Vec<_> = operations
            .iter()
            .map(|one| one.launch_group.as_ref().unwrap())
            .collect();
        let executors: Vec<_> = groups.iter().map(|group| &group.executor).collect();
        assert!(executors.iter().all(|executor| *executor == executors[0]));
        assert_eq!(amounts(&executors[0].resources), [("disk", 32.0)].into());
        let names = groups.iter().map(|group| {
            let tasks = group.task_group.tasks.iter();
            tasks.map(|task| task.name.as_str()).collect::<Vec<_>>()
        });
        assert_eq!(names.collect::<Vec<_>>(), [vec!["web", "tail"], vec!["push"]]);
        let tasks: Vec<_> = groups.iter().flat_map(|group| &group.task_group.tasks).collect();
        let of = |index: usize| amounts(&tasks[index].resources);
        assert_eq!(of(0), [("cpus", 0.5), ("mem", 64.0), ("disk", 10.0)].into());
        assert_eq!(of(1), [("cpus", 0.1), ("mem", 16.0)].into());
        assert_eq!(of(2), [("cpus", 0.2), ("mem", 8.0), ("disk", 1.5)].into());
        let with_ports = tasks
            .iter()
            .filter(|task| task.resources.iter().any(|one| one.name == "ports"));
        assert_eq!(with_ports.count(), 1, "one of them holds the ports");
        assert!(tasks.iter().all(|task| task.agent_id == place.agent_id));
    }

    #[test]
    fn every_task_is_told_of_the_ports_by_the_names_of_the_main_one() {
        let offers = [testing::offer("o1", "a1", 4.0, 512.0, 31000..=31009)];
        let place = Matcher::new(&offers).place(&pod().shape()).unwrap();
        let port = place.ports[0].to_string();
        for group in pod().at(&place).iter().filter_map(|one| one.launch_group.as_ref()) {
            for task in &group.task_group.tasks {
                let command = task.command.as_ref().unwrap();
                let variables = &command.environment.as_ref().unwrap().variables;
                for name in ["PORT", "PORT0", "PORT_HTTP"] {
                    let variable = variables.iter().find(|variable| variable.name == name).unwrap();
                    assert_eq!(
                        variable.value.as_deref(),
                        Some(port.as_str()),
                        "{name} of {}",
                        task.name
                    );
                }
                assert_eq!(task.discovery.is_some(), task.name == "web");
            }
        }
    }
}
