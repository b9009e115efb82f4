//! Conversion of a `TaskInfo` to a [`ContainerSpec`], and of v1 resources to container limits. The only I/O in this
//! module checks which shells the host has.

use std::collections::BTreeMap;

use proffer_proto::task_labels::has_batch_priority;
use proffer_proto::v1;

use crate::container::shell;
use crate::core::ResourceShare;
use crate::launch::task_environment;
use crate::launch::task_environment::HostContext;
use crate::spec::{ContainerId, ContainerInput, ContainerSpec, Limit, Resources, WindowSize, output_labels};

/// The defaults for a task without `mem` or `cpus`: the amounts that Mesos adds to every command.
const DEFAULT_MEMORY_BYTES: u64 = 32 << 20;
const DEFAULT_CPUS_THOUSANDTHS: u64 = 100;
/// The minimum resources of an executor's container.
const EXECUTOR_MEMORY_BYTES_MIN: u64 = 32 << 20;
/// The minimum disk limit of an executor's sandbox, which holds its output.
pub(crate) const EXECUTOR_DISK_BYTES_MIN: u64 = 8 << 20;
const EXECUTOR_CPUS_THOUSANDTHS_MIN: u64 = 10;

/// Builds the spec, without the network, hostname and pod directory.
pub(crate) fn container(
    id: &ContainerId,
    framework_id: &str,
    task: &v1::TaskInfo,
    host: HostContext<'_>,
) -> Result<ContainerSpec, String> {
    let resources = match host.executor_resources {
        Some(total) => total.clone(),
        None => resources(task, host.devices)?,
    };
    let command = task.command.clone().unwrap_or_default();
    let environment = task_environment::variables(id, framework_id, task, host, &resources.ports);
    let image = host.image.map(|image| image.root(&command));
    let argv = match host.image {
        Some(image) => image.argv(&command)?,
        None => shell::argv(&command, &environment)?,
    };
    Ok(ContainerSpec {
        id: id.clone(),
        argv,
        image,
        environment,
        shared: None,
        user: host.user.clone(),
        root_allowed: host.root_allowed,
        sandbox: host.sandbox.to_owned(),
        resources,
        confinement: host.confinement.clone(),
        input: task.container.as_deref().map_or(ContainerInput::Empty, input),
        attached: output_labels::is_attached(task),
        volumes: host.volumes.to_vec(),
        hostname: None,
        network: None,
        resolv_conf: None,
    })
}

pub(crate) const DEFAULT_WINDOW: WindowSize = WindowSize { rows: 24, columns: 80 };

fn input(container: &v1::ContainerInfo) -> ContainerInput {
    match &container.tty_info {
        Some(info) => ContainerInput::Terminal(info.window_size.as_ref().map_or(DEFAULT_WINDOW, window)),
        None if container.stdin() => ContainerInput::Pipe,
        None => ContainerInput::Empty,
    }
}

pub(crate) fn window(size: &v1::tty_info::WindowSize) -> WindowSize {
    let to_u16 = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    WindowSize {
        rows: to_u16(size.rows),
        columns: to_u16(size.columns),
    }
}

pub(crate) fn resources(task: &v1::TaskInfo, devices: &[String]) -> Result<Resources, String> {
    let mut resources = requested(&task.resources, devices)?;
    if resources.memory_bytes == 0 {
        resources.memory_bytes = DEFAULT_MEMORY_BYTES;
    }
    if resources.cpus_thousandths == 0 {
        resources.cpus_thousandths = DEFAULT_CPUS_THOUSANDTHS;
    }
    resources.is_batch = has_batch_priority(task.labels.as_ref());
    with_limits(resources, &task.limits)
}

/// Returns the role that the resources are allocated to, or else the framework's role. Returns an empty string if the
/// resources name no role and the framework has several.
#[allow(deprecated, reason = "frameworks without MULTI_ROLE have their role there")]
pub(crate) fn role<'a>(resources: &'a [v1::Resource], framework: &'a v1::FrameworkInfo) -> &'a str {
    allocation_role(resources).unwrap_or(match framework.roles.as_slice() {
        [] => framework.role(),
        [role] => role,
        _ => "",
    })
}

pub(crate) fn allocation_role<'a>(resources: impl IntoIterator<Item = &'a v1::Resource>) -> Option<&'a str> {
    let mut resources = resources.into_iter();
    resources.find_map(|resource| resource.allocation_info.as_ref()?.role.as_deref())
}

/// Sums the resources of an executor and its tasks. The sum is unlimited in a resource if any of them is.
pub(crate) fn sum(shares: &[ResourceShare], pids_max: u64, devices: &[String]) -> Result<Resources, String> {
    let mut sum = Resources::default();
    let mut limits = (Some(0), Some(0));
    for part in shares {
        let share = with_limits(requested(&part.resources, devices)?, &part.limits)?;
        sum.cpus_thousandths += share.cpus_thousandths;
        sum.cpus_revocable_thousandths += share.cpus_revocable_thousandths;
        sum.memory_bytes += share.memory_bytes;
        sum.ports.extend(share.ports);
        for (name, count) in share.devices {
            *sum.devices.entry(name).or_default() += count;
        }
        for (name, amount) in share.custom_thousandths {
            let total = sum.custom_thousandths.entry(name).or_default();
            *total = total.saturating_add(amount);
        }
        limits.0 = add(limits.0, share.cpus_limit, share.cpus_thousandths);
        limits.1 = add(limits.1, share.memory_limit, share.memory_bytes);
    }
    sum.is_batch = shares.iter().all(|share| share.is_batch);
    sum.disk_bytes = executor_disk_bytes(shares)?;
    sum.memory_bytes = sum.memory_bytes.max(EXECUTOR_MEMORY_BYTES_MIN);
    sum.cpus_thousandths = sum.cpus_thousandths.max(EXECUTOR_CPUS_THOUSANDTHS_MIN);
    let limit = |limit: Option<u64>, minimum| limit.map_or(Limit::Unlimited, |limit| Limit::At(limit.max(minimum)));
    sum.cpus_limit = limit(limits.0, EXECUTOR_CPUS_THOUSANDTHS_MIN);
    sum.memory_limit = limit(limits.1, EXECUTOR_MEMORY_BYTES_MIN);
    sum.pids_max = Some(pids_max.saturating_mul(shares.len() as u64));
    sum.ports.sort_unstable_by_key(|ports| *ports.start());
    Ok(sum)
}

fn add(sum: Option<u64>, limit: Limit, requested: u64) -> Option<u64> {
    match limit {
        Limit::Requested => sum.map(|sum| sum + requested),
        Limit::At(limit) => sum.map(|sum| sum + limit),
        Limit::Unlimited => None,
    }
}

fn requested(list: &[v1::Resource], devices: &[String]) -> Result<Resources, String> {
    let mut resources = Resources::default();
    for resource in list {
        let scalar = resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value);
        match resource.name.as_str() {
            "cpus" => {
                let thousandths = thousandths("cpus", scalar)?;
                resources.cpus_thousandths += thousandths;
                if resource.revocable.is_some() {
                    resources.cpus_revocable_thousandths += thousandths;
                }
            }
            "mem" => resources.memory_bytes += bytes("mem", scalar)?,
            "ports" => {
                for range in resource.ranges.iter().flat_map(|ranges| &ranges.range) {
                    let port =
                        |number: u64| u16::try_from(number).map_err(|_| format!("ports: {number} is not a valid port"));
                    resources.ports.push(port(range.begin)?..=port(range.end)?);
                }
            }
            name if devices.iter().any(|resource| resource == name) => {
                *resources.devices.entry(name.to_owned()).or_default() += device_count(name, scalar)?;
            }
            name if name != "disk" && resource.scalar.is_some() => {
                let amount = resources.custom_thousandths.entry(name.to_owned()).or_default();
                *amount = amount.saturating_add((scalar * 1000.0).round() as u64);
            }
            // Disk is handled below. Other ranges and sets are not enforced.
            _ => {}
        }
    }
    resources.disk_bytes = disk_bytes(list)?;
    resources.ports.sort_unstable_by_key(|ports| *ports.start());
    Ok(resources)
}

fn with_limits(mut resources: Resources, limits: &BTreeMap<String, v1::value::Scalar>) -> Result<Resources, String> {
    for (name, limit) in limits {
        let value = limit.value;
        match name.as_str() {
            "cpus" if value == f64::INFINITY => resources.cpus_limit = Limit::Unlimited,
            "cpus" => resources.cpus_limit = Limit::At(thousandths("limits.cpus", value)?),
            "mem" if value == f64::INFINITY => resources.memory_limit = Limit::Unlimited,
            "mem" => resources.memory_limit = Limit::At(bytes("limits.mem", value)?),
            // The master adds the default disk of the task's role.
            "disk" => resources.disk_bytes = resources.disk_bytes.or(Some(bytes("limits.disk", value)?)),
            _ => return Err(format!("limits: `{name}` cannot be limited; cpus and mem are accepted")),
        }
    }
    Ok(resources)
}

/// Returns a task's sandbox limit, if it requests `disk`. Persistent volumes are excluded.
pub(crate) fn disk_bytes<'a>(resources: impl IntoIterator<Item = &'a v1::Resource>) -> Result<Option<u64>, String> {
    let mut total = 0_u64;
    for resource in resources {
        if resource.name == "disk" && resource.disk.is_none() {
            let mebibytes = resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value);
            total = total.saturating_add(bytes("disk", mebibytes)?);
        }
    }
    Ok((total > 0).then_some(total))
}

/// Returns a task's sandbox limit: its `disk`, or else the default disk of its role.
pub(crate) fn sandbox_bytes(
    resources: &[v1::Resource],
    limits: &BTreeMap<String, v1::value::Scalar>,
) -> Result<Option<u64>, String> {
    let default = limits.get("disk").map(|limit| bytes("limits.disk", limit.value));
    Ok(disk_bytes(resources)?.or(default.transpose()?))
}

/// Returns an executor's sandbox limit, if it or one of its tasks has one.
pub(crate) fn executor_disk_bytes(shares: &[ResourceShare]) -> Result<Option<u64>, String> {
    let mut total = 0_u64;
    for share in shares {
        total = total.saturating_add(sandbox_bytes(&share.resources, &share.limits)?.unwrap_or(0));
    }
    Ok((total > 0).then(|| total.max(EXECUTOR_DISK_BYTES_MIN)))
}

/// Returns the limit of a pod's shared directory: its executor's `disk`, or else the default disk of its tasks.
pub(crate) fn shared_bytes(executor: &v1::ExecutorInfo, shares: &[ResourceShare]) -> Result<Option<u64>, String> {
    match shares.iter().find(|share| share.limits.contains_key("disk")) {
        Some(share) => sandbox_bytes(&executor.resources, &share.limits),
        None => disk_bytes(&executor.resources),
    }
}

/// Converts an amount of devices to a count. Rejects a fraction, because devices cannot be divided.
fn device_count(name: &str, value: f64) -> Result<u64, String> {
    match in_range(name, value)? {
        value if value.fract() == 0.0 => Ok(value as u64),
        value => Err(format!("{name}: {value} is not a whole number of devices")),
    }
}

fn thousandths(field: &str, value: f64) -> Result<u64, String> {
    in_range(field, value).map(|value| (value * 1000.0).round() as u64)
}

fn bytes(field: &str, mebibytes: f64) -> Result<u64, String> {
    in_range(field, mebibytes).map(|value| ((value * 1000.0).round() as u64).saturating_mul(1 << 20) / 1000)
}

fn in_range(field: &str, value: f64) -> Result<f64, String> {
    if (0.0..=1e12).contains(&value) {
        Ok(value)
    } else {
        Err(format!("{field}: {value} must be between 0 and 1e12"))
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::value::{Range, Ranges, Scalar, Type};

    use std::net::IpAddr;
    use std::path::Path;

    use super::*;
    use crate::spec::{Confinement, User};

    fn spec(task: &v1::TaskInfo) -> Result<ContainerSpec, String> {
        let user = User {
            uid: 1,
            gid: 2,
            groups: vec![],
        };
        let host = HostContext {
            masters: "n1:5050",
            hostname: "h",
            address: IpAddr::from([10, 0, 0, 7]),
            role: "web",
            sandbox: Path::new("/s"),
            user: &user,
            user_name: "ada",
            root_allowed: false,
            confinement: &Confinement::default(),
            volumes: &[],
            devices: &["gpus".into()],
            executor_id: None,
            executor_resources: None,
            executor_variables: &[],
            image: None,
            network: None,
        };
        container(&ContainerId("pod.c".into()), "f", task, host)
    }

    fn scalar(name: &str, value: f64) -> v1::Resource {
        v1::Resource {
            name: name.into(),
            r#type: Type::Scalar.into(),
            scalar: Some(Scalar { value }),
            ..Default::default()
        }
    }

    #[test]
    fn resources_add_up_and_ports_have_variables() {
        let ports = v1::Resource {
            name: "ports".into(),
            r#type: Type::Ranges.into(),
            ranges: Some(Ranges {
                range: vec![
                    Range {
                        begin: 31_005,
                        end: 31_006,
                    },
                    Range {
                        begin: 31_001,
                        end: 31_001,
                    },
                ],
            }),
            ..Default::default()
        };
        let task = v1::TaskInfo {
            resources: vec![scalar("cpus", 0.1), scalar("cpus", 0.2), scalar("mem", 32.5), ports],
            limits: BTreeMap::from([("mem".to_owned(), Scalar { value: f64::INFINITY })]),
            ..Default::default()
        };
        let spec = spec(&task).unwrap();
        assert_eq!(spec.resources.cpus_thousandths, 300);
        assert_eq!(spec.resources.memory_bytes, 34_078_720);
        assert_eq!(spec.resources.memory_limit, Limit::Unlimited);
        let value = |name: &str| {
            spec.environment
                .iter()
                .find(|(share, _)| share == name)
                .map(|(_, value)| value.as_str())
        };
        assert_eq!(value("PORT0"), Some("31001"));
        assert_eq!(value("PORTS"), Some("31001,31005,31006"));
        assert_eq!(value("HOME"), Some("/s"));
        assert_eq!(value("MESOS_ALLOCATION_ROLE"), Some("web"));
        assert_eq!(value("MESOS_CONTAINER_IP"), Some("10.0.0.7"));
    }

    #[test]
    fn a_task_may_name_any_one_resource() {
        let task = |resources| v1::TaskInfo {
            resources,
            ..Default::default()
        };
        let disk = spec(&task(vec![scalar("disk", 0.0)])).unwrap().resources;
        assert_eq!((disk.memory_bytes, disk.cpus_thousandths), (32 << 20, 100));
        let cpus = spec(&task(vec![scalar("cpus", 0.01)])).unwrap().resources;
        assert_eq!((cpus.memory_bytes, cpus.cpus_thousandths), (32 << 20, 10));
    }

    #[test]
    fn the_role_is_that_of_the_resources() {
        let mut framework = v1::FrameworkInfo {
            roles: vec!["a".into(), "b".into()],
            ..Default::default()
        };
        let allocated = v1::Resource {
            allocation_info: Some(v1::resource::AllocationInfo { role: Some("b".into()) }),
            ..scalar("cpus", 1.0)
        };
        assert_eq!(role(&[allocated], &framework), "b");
        assert_eq!(role(&[], &framework), "");
        framework.roles.truncate(1);
        assert_eq!(role(&[], &framework), "a");
        assert_eq!(role(&[], &v1::FrameworkInfo::default()), "*");
    }

    #[test]
    fn devices_are_whole() {
        let task = |gpus| v1::TaskInfo {
            resources: vec![scalar("mem", 32.0), scalar("gpus", gpus), scalar("bananas", 0.5)],
            ..Default::default()
        };
        assert_eq!(
            spec(&task(2.0)).unwrap().resources.devices,
            BTreeMap::from([("gpus".to_owned(), 2)])
        );
        assert!(spec(&task(0.5)).unwrap_err().starts_with("gpus: 0.5 is not a whole"));
    }

    #[test]
    fn an_executor_holds_the_sum_of_its_parts() {
        let part = |cpus, mem, limits| ResourceShare {
            resources: vec![scalar("cpus", cpus), scalar("mem", mem)],
            limits,
            is_batch: false,
        };
        let limits = BTreeMap::from([("cpus".to_owned(), Scalar { value: 2.0 })]);
        let shares = [part(0.5, 32.0, BTreeMap::new()), part(1.0, 64.0, limits)];
        let both = sum(&shares, 100, &[]).unwrap();
        assert_eq!((both.cpus_thousandths, both.cpus_limit), (1500, Limit::At(2500)));
        assert_eq!((both.memory_bytes, both.memory_limit), (96 << 20, Limit::At(96 << 20)));
        assert_eq!(both.pids_max, Some(200));
        let unlimited = BTreeMap::from([("mem".to_owned(), Scalar { value: f64::INFINITY })]);
        let both = sum(&[shares[0].clone(), part(0.1, 1.0, unlimited)], 1, &[]).unwrap();
        assert_eq!((both.memory_limit, both.cpus_limit), (Limit::Unlimited, Limit::At(600)));
        let nothing = sum(&[ResourceShare::default()], 1, &[]).unwrap();
        assert_eq!(nothing.memory_limit, Limit::At(EXECUTOR_MEMORY_BYTES_MIN));
    }

    #[test]
    fn the_default_disk_limits_what_has_no_disk() {
        let default = BTreeMap::from([("disk".to_owned(), Scalar { value: 10.0 })]);
        let share = |resource, limits| ResourceShare {
            resources: vec![scalar(resource, 50.0)],
            limits,
            is_batch: false,
        };
        let shares = [
            share("mem", BTreeMap::new()),
            share("mem", default.clone()),
            share("disk", default),
        ];
        let task = |share: &ResourceShare| v1::TaskInfo {
            resources: share.resources.clone(),
            limits: share.limits.clone(),
            ..Default::default()
        };
        let limits = shares
            .each_ref()
            .map(|share| spec(&task(share)).unwrap().resources.disk_bytes);
        assert_eq!(limits, [None, Some(10 << 20), Some(50 << 20)]);
        assert_eq!(sum(&shares, 1, &[]).unwrap().disk_bytes, Some(60 << 20));
        assert_eq!(shared_bytes(&v1::ExecutorInfo::default(), &shares), Ok(Some(10 << 20)));
    }

    #[test]
    fn a_resource_that_makes_no_sense_is_named() {
        for value in [-1.0, f64::NAN, f64::INFINITY] {
            let task = v1::TaskInfo {
                resources: vec![scalar("mem", value)],
                ..Default::default()
            };
            assert!(spec(&task).unwrap_err().starts_with("mem:"));
        }
    }
}
