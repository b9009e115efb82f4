//! The life cycle of a container's devices and isolator modules (the operator's plugin programs). Both add *edits* to
//! the container: variables, device nodes, mounts, OCI hooks and groups. A *unit* is one device, or one indivisible
//! item of a module's resource. At a *pause*, the container's new process waits for the agent.
//!
//! ```text
//! assign units -> prepare -> create the process and its mounts
//!   first pause:  prestart, createRuntime and createContainer hooks, then isolate
//!   second pause: startContainer hooks
//! execute the program -> poststart hooks -> (update, usage)* -> poststop hooks -> cleanup -> release units
//! ```
//!
//! A container without devices and modules skips all these steps, and has no [`EditRecord`].

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::Inner;
use super::edit_records::{EditRecord, ModuleContainer, ModuleUse};
use super::hooks;
use crate::container::edits::{ContainerEdits, HookName, NodeOwner};
use crate::container::modules::protocol::{Command, Prepared, Scope, UsageReport};
use crate::spec::{ContainerId, ContainerSpec, DeviceUnit, Resources};

/// The metrics of each container, by module. A module that failed has `{"error": MESSAGE}`.
pub type ModuleUsage = BTreeMap<ContainerId, BTreeMap<String, Value>>;

/// Assigns units to the container and calls the modules' `prepare`. The container's cgroups must exist.
pub(super) fn prepare(inner: &Inner, spec: &ContainerSpec) -> Result<Option<EditRecord>, String> {
    let modules = modules_for(inner, &spec.resources)?;
    if modules.is_empty() && spec.resources.devices.is_empty() {
        return Ok(None);
    }
    let unified = inner.cgroups.unified.as_ref();
    let cgroup = unified.map(|unified| unified.hierarchy().root().join(spec.id.cgroup()));
    let mut record = EditRecord {
        owner: NodeOwner::of(spec),
        container: ModuleContainer {
            id: spec.id.to_string(),
            sandbox: spec.sandbox.display().to_string(),
            image: spec.image.is_some(),
            uid: spec.user.uid,
            gid: spec.user.gid,
            cgroup: cgroup.map(|path| path.display().to_string()),
            ..ModuleContainer::default()
        },
        ..EditRecord::default()
    };
    let mut device_edits = assign(inner, &spec.id, &spec.resources, &mut record)?;
    if spec.image.is_none() {
        device_edits.retain_for_host_root();
    }
    let environment: BTreeMap<_, _> = spec.environment.iter().cloned().collect();
    for module in modules {
        let (name, prepares) = (module.name.clone(), module.commands.contains(&Command::Prepare));
        record.modules.push(module);
        if !prepares {
            continue;
        }
        save(inner, &spec.id, &record)?;
        let request = json!({"container": record.container, "environment": environment});
        let prepared: Prepared = inner.inventory.modules.call(&name, Command::Prepare, request)?;
        (prepared.validate()).map_err(|problem| format!("module {name}: prepare: {problem}"))?;
        record.module_edits.append(&prepared.container_edits);
        record.cgroups.extend(prepared.cgroups);
    }
    record.device_edits = device_edits;
    if spec.image.is_none() {
        // `createContainer` hooks change the root file system, which is the host's for a container without an image.
        for edits in [&mut record.device_edits, &mut record.module_edits] {
            edits.hooks.retain(|hook| hook.hook_name != HookName::CreateContainer);
        }
    }
    save(inner, &spec.id, &record)?;
    Ok(Some(record))
}

/// Returns true if the container's process must pause once its mounts exist.
pub(super) fn needs_isolate(record: &EditRecord) -> bool {
    let edits = record.edits();
    hooks::CREATE.iter().any(|name| edits.has_hook(*name)) || record.modules_with(Command::Isolate).next().is_some()
}

/// Runs the hooks and the modules that act on the paused process.
pub(super) fn isolate(inner: &Inner, id: &ContainerId, record: &EditRecord, pid: u32) -> Result<(), String> {
    let edits = record.edits();
    for name in hooks::CREATE {
        hooks::run(inner, id, &edits, name, Some(pid))?;
    }
    record.modules_with(Command::Isolate).try_for_each(|module| {
        let request = json!({"container": record.container, "pid": pid});
        call(inner, module, Command::Isolate, request)
    })
}

/// Changes the units of a running container, and notifies the modules whose resources change.
pub(super) fn update(inner: &Inner, id: &ContainerId, resources: &Resources) -> Result<(), String> {
    let (stored, previous) = (inner.edit_records.get(id), inner.inventory.assigned(id));
    let needed = modules_for(inner, resources).unwrap_or_default();
    if stored.is_none() && previous.is_empty() && resources.devices.is_empty() && needed.is_empty() {
        return Ok(());
    }
    // A container of an older agent has units, but no record.
    let mut record = stored.as_deref().cloned().unwrap_or_default();
    let is_device = |resource: &String| inner.inventory.is_device(resource);
    let had_devices = previous.iter().any(|unit| is_device(&unit.resource));
    // A container without devices uses the shared, read-only /dev.
    if !had_devices && (resources.devices.iter()).any(|(resource, count)| *count > 0 && is_device(resource)) {
        return Err("cannot add devices to a container that was started without devices".into());
    }
    let (before, after) = (record.container.resources.clone(), amounts(resources));
    let changes = |module: &&ModuleUse| (module.resources.iter()).any(|name| before.get(name) != after.get(name));
    let can_update = |module: &ModuleUse| record.modules_with(Command::Update).any(|name| name == module.name);
    if let Some(module) = (record.modules.iter().chain(&needed).filter(changes)).find(|module| !can_update(module)) {
        return Err(format!(
            "module {} cannot change the resources of this running container",
            module.name
        ));
    }
    let changed = record.modules.iter().filter(changes);
    let changed: Vec<String> = changed.map(|module| module.name.clone()).collect();

    let device_edits = assign(inner, id, resources, &mut record)?;
    if had_devices && inner.inventory.assigned(id) != previous {
        record.device_edits.device_nodes = device_edits.device_nodes;
        let nodes = record.edits().resolve_nodes(record.owner)?;
        let mut isolators = inner.isolators.iter();
        let replaced = isolators.try_for_each(|isolator| isolator.replace_devices(id, &nodes));
        replaced.map_err(|error| proffer_errors::with_causes(&error))?;
    }
    for module in &changed {
        call(inner, module, Command::Update, json!({"container": record.container}))?;
    }
    save(inner, id, &record)
}

/// Asks each module once for the usage of all its running containers.
pub(super) fn usage(inner: &Inner) -> ModuleUsage {
    let records = inner.edit_records.all();
    let mut by_module: BTreeMap<&str, Vec<&ModuleContainer>> = BTreeMap::new();
    for (_, record) in records.iter().filter(|(id, _)| inner.container(id).is_ok()) {
        for module in record.modules_with(Command::Usage) {
            by_module.entry(module).or_default().push(&record.container);
        }
    }
    let mut usage = ModuleUsage::new();
    for (module, containers) in by_module {
        let request = json!({"containers": containers});
        let report = (inner.inventory.modules).call::<UsageReport>(module, Command::Usage, request);
        for container in containers {
            let metrics = match &report {
                Ok(report) => json!(report.containers.get(&container.id).cloned().unwrap_or_default()),
                Err(error) => json!({"error": error}),
            };
            let of_container = usage.entry(ContainerId(container.id.clone())).or_default();
            of_container.insert(module.to_owned(), metrics);
        }
    }
    usage
}

/// Runs the poststop hooks and the modules' `cleanup`, and releases the units. Idempotent. If a module fails, the units
/// are withheld until [`retry_cleanups`] succeeds.
pub(super) fn cleanup(inner: &Inner, id: &ContainerId) {
    if let Some(stored) = inner.edit_records.get(id) {
        if let Err(error) = hooks::run(inner, id, &stored.edits(), HookName::Poststop, None) {
            tracing::warn!(container_id = %id, error, "an OCI poststop hook failed");
        }
        let mut record = EditRecord {
            modules: stored.modules.clone(),
            container: stored.container.clone(),
            cleanup_failed: true,
            ..EditRecord::default()
        };
        record.modules.reverse();
        record.modules.retain(|module| {
            let is_needed =
                module.commands.contains(&Command::Cleanup) && inner.inventory.modules.is_installed(&module.name);
            let request = json!({"container": stored.container});
            let result = is_needed.then(|| call(inner, &module.name, Command::Cleanup, request));
            let Some(Err(error)) = result else { return false };
            if !stored.cleanup_failed {
                tracing::warn!(container_id = %id, error, "an isolator module failed to clean up; will retry");
            }
            true
        });
        record.modules.reverse();
        if !record.modules.is_empty() {
            inner.inventory.withhold(id);
            if let Err(error) = save(inner, id, &record) {
                tracing::warn!(container_id = %id, error, "failed to record the pending cleanup of isolator modules");
            }
            return;
        }
        if let Err(error) = inner.edit_records.remove(id) {
            tracing::warn!(
                container_id = %id,
                %error,
                "failed to remove the record of the container's devices and isolator modules"
            );
        }
    }
    inner.inventory.release(id);
}

pub(super) fn retry_cleanups(inner: &Inner) {
    let records = inner.edit_records.all();
    let failed = records.iter().filter(|(_, record)| record.cleanup_failed);
    failed.for_each(|(id, _)| cleanup(inner, id));
}

/// Returns the amount to offer of each discovered resource. The amount is never less than what containers use, so that
/// an agent can restart while a module is failing.
pub(super) fn discovered(inner: &Inner) -> BTreeMap<String, f64> {
    let mut used: BTreeMap<&String, f64> = BTreeMap::new();
    let records = inner.edit_records.all();
    for record in records.values().filter(|record| !record.cleanup_failed) {
        for name in record.modules.iter().flat_map(|module| &module.resources) {
            *used.entry(name).or_default() += record.container.resources.get(name).copied().unwrap_or_default();
        }
    }
    let mut amounts = inner.inventory.amounts();
    for (name, used) in used {
        let amount = amounts.entry(name.clone()).or_default();
        *amount = amount.max(used);
    }
    amounts
}

/// Returns the files through which a process joins the modules' cgroups.
pub(super) fn cgroup_files(inner: &Inner, id: &ContainerId) -> Vec<PathBuf> {
    let record = inner.edit_records.get(id);
    let cgroups = record.iter().flat_map(|record| &record.cgroups);
    cgroups.map(|cgroup| cgroup.join("tasks")).collect()
}

/// Returns the modules to call for a container. Fails if a module has never answered the command `describe`, because
/// the container might then miss an isolation that the operator has installed.
fn modules_for(inner: &Inner, requested: &Resources) -> Result<Vec<ModuleUse>, String> {
    let mut modules = Vec::new();
    for module in inner.inventory.modules.list().iter() {
        let description = module.description.clone()?;
        let resources = inner.inventory.resources_of(&module.name);
        let amounts = amounts(requested);
        if description.scope == Scope::All || resources.iter().any(|name| amounts.contains_key(name)) {
            modules.push(ModuleUse {
                name: module.name.clone(),
                commands: description.commands.clone(),
                resources,
            });
        }
    }
    Ok(modules)
}

/// Assigns the requested units, stores the resources in the record, and returns the edits of the devices.
fn assign(
    inner: &Inner,
    id: &ContainerId,
    resources: &Resources,
    record: &mut EditRecord,
) -> Result<ContainerEdits, String> {
    let (units, edits) = match resources.devices.is_empty() && inner.inventory.assigned(id).is_empty() {
        true => Default::default(),
        false => inner.inventory.assign(id, &resources.devices)?,
    };
    record.container.resources = amounts(resources);
    record.container.assigned.clear();
    for DeviceUnit { resource, nodes } in units {
        if !inner.inventory.is_device(&resource) {
            let ids = nodes.iter().map(|id| id.display().to_string());
            record.container.assigned.entry(resource).or_default().extend(ids);
        }
    }
    Ok(edits)
}

/// Returns the scalar resources that are not zero, in the units of the v1 API.
fn amounts(resources: &Resources) -> BTreeMap<String, f64> {
    let standard = [
        ("cpus".to_owned(), resources.cpus_thousandths as f64 / 1e3),
        ("mem".to_owned(), resources.memory_bytes as f64 / f64::from(1 << 20)),
    ];
    let units = (resources.devices.iter()).map(|(name, count)| (name.clone(), *count as f64));
    let custom = (resources.custom_thousandths.iter()).map(|(name, amount)| (name.clone(), *amount as f64 / 1e3));
    let all = standard.into_iter().chain(units).chain(custom);
    all.filter(|(_, amount)| *amount > 0.0).collect()
}

fn call(inner: &Inner, module: &str, command: Command, request: Value) -> Result<(), String> {
    (inner.inventory.modules.call::<IgnoredAny>(module, command, request)).map(drop)
}

fn save(inner: &Inner, id: &ContainerId, record: &EditRecord) -> Result<(), String> {
    (inner.edit_records.save(id, record))
        .map_err(|error| format!("failed to write the record of the container's devices and isolator modules: {error}"))
}
