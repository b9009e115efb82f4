//! The start of one container: validate the spec, run the isolators, send the launch plan to the starter, and read the
//! supervisor's report.
//!
//! The *launch plan* is the list of steps (mounts, user switch, seccomp filter and so on) that run before the program
//! is executed. The *starter* is a fork server that creates one *supervisor* for each container. The supervisor
//! executes the plan and reports the result on a pipe.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use proffer_shim::plan::{self, Plan, Settings, Step, Steps};
use proffer_shim::record::{Report, Stage};
use rustix::fs::MemfdFlags;

use super::container::Container;
use super::edit_records::EditRecord;
use super::starter::{read_report, wait_for_supervisor};
use super::{Inner, LaunchError, edits, hooks, network, start_hooks};
use crate::container::cgroups::Version;
use crate::container::edits::HookName;
use crate::container::isolators::{self, LaunchPlan};
use crate::faults;
use crate::spec::{ContainerInput, ContainerSpec, ImageRoot, Launched, WindowSize};

/// A point at which the new process waits for the agent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pause {
    /// The container's mounts exist, and the process is still privileged.
    Mounted,
    /// The process has switched to the task's user.
    Unprivileged,
}

/// Launches a container. `wait_for_checkpoint` is called just before the program starts; if it returns false, the
/// launch fails. A failed launch leaves no state files or cgroups behind.
pub(super) fn launch(
    inner: &Arc<Inner>,
    spec: &ContainerSpec,
    wait_for_checkpoint: impl FnOnce() -> bool,
) -> Result<Launched, LaunchError> {
    check(spec)
        .and_then(|()| check_isolators(inner, spec))
        .map_err(|(field, reason)| rejected(spec, field, reason))?;
    inner.records.create(&spec.id).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => rejected(spec, "id", "the container ID is already in use".into()),
        _ => failed(spec, "create the container's state directory", &error),
    })?;
    let mut plan = LaunchPlan::default();
    let container = start(inner, spec, &mut plan, wait_for_checkpoint).inspect_err(|_| {
        let _ = inner.cgroups.kill(&spec.id);
        if let Err(error) = inner.remove(&spec.id) {
            tracing::warn!(container_id = %spec.id, %error, "failed to clean up after a failed launch");
        }
    })?;
    let (pid, shim_pid) = (container.task_pid(), container.supervisor_pid());
    if spec.resources.is_batch
        && let Some(priority) = &inner.cgroups.batch_priority
    {
        priority.start(&spec.id, &spec.resources);
    }
    inner.insert(container);
    if plan.pid_namespace {
        inner.starter.prefork();
    }
    Ok(Launched { pid, shim_pid })
}

fn start(
    inner: &Arc<Inner>,
    spec: &ContainerSpec,
    launch_plan: &mut LaunchPlan,
    wait_for_checkpoint: impl FnOnce() -> bool,
) -> Result<Container, LaunchError> {
    let created = inner.cgroups.create(&spec.id);
    created.map_err(|error| isolation_error(spec, "cgroups", error.into()))?;
    let record = edits::prepare(inner, spec).map_err(|reason| edit_error(spec, reason))?;
    let edited = record
        .as_ref()
        .map(|record| apply_edits(inner, spec, record, launch_plan));
    let edited = edited.transpose().map_err(|reason| edit_error(spec, reason))?;
    let spec = edited.as_ref().unwrap_or(spec);
    let pauses = record.as_ref().map_or_else(Vec::new, pauses);
    for isolator in &inner.isolators {
        let limited = isolator.apply_limits(spec, launch_plan);
        limited.map_err(|error| isolation_error(spec, isolator.name(), error))?;
    }
    if let Some(ids) = spec.ids() {
        let path = inner.users.path(ids);
        let path = path.map_err(|error| failed(spec, "create a user namespace (see --image-uids)", &error))?;
        launch_plan.mount_sources.push(&Step::OpenUserNamespace(&path));
    }
    for isolator in &inner.isolators {
        isolator
            .prepare(spec, launch_plan)
            .and_then(|()| isolator.drop_privileges(spec, launch_plan))
            .map_err(|error| isolation_error(spec, isolator.name(), error))?;
    }
    let bytes = encode(inner, spec, launch_plan, &pauses);
    let bytes = bytes.map_err(|error| failed(spec, "write the launch plan", &error))?;
    let plan = write_plan(&bytes).map_err(|error| failed(spec, "write the launch plan", &error))?;
    let resume = (!pauses.is_empty()).then(|| inner.records.create_resume_fifo(&spec.id));
    let resume =
        (resume.transpose()).map_err(|error| failed(spec, "create the FIFO that resumes the launch", &error))?;
    if !wait_for_checkpoint() {
        return Err(launch_error(
            spec,
            "wait for the checkpoint",
            "the agent is stopping".into(),
            0,
        ));
    }
    let failpoint = faults::LAUNCH_BEFORE_ORDER.reach();
    failpoint.map_err(|error| failed(spec, "send the request to the starter", &error))?;
    let mut pipe = inner
        .starter
        .request_launch(launch_plan.pid_namespace, &plan)
        .map_err(|error| failed(spec, "send the request to the starter", &error))?;
    let report = match record.as_ref().zip(resume) {
        Some((record, resume)) => serve_pauses(inner, spec, record, resume, &mut pipe)?,
        None => next_report(spec, &mut pipe)?,
    };
    if report.errno != 0 {
        wait_for_supervisor(&report);
        let error = io::Error::from_raw_os_error(report.errno);
        return Err(LaunchError {
            is_exec: matches!(report.stage, Stage::Exec),
            ..failed(spec, &describe_stage(spec, &bytes, report.stage), &error)
        });
    }
    let container = Container::adopt(&spec.id, (report.shim, report.task), Some(pipe))
        .and_then(|container| container.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound)))
        .map_err(|error| failed(spec, "open a pidfd of the supervisor", &error))?;
    let pid = Some(report.task.pid);
    if let Some(record) = &record
        && let Err(error) = hooks::run(inner, &spec.id, &record.edits(), HookName::Poststart, pid)
    {
        tracing::warn!(container_id = %spec.id, error, "an OCI poststart hook failed");
    }
    Ok(container)
}

/// Applies the edits that the container's devices and modules request. Adds their device nodes and mounts to the plan,
/// and returns the spec with their variables and groups.
fn apply_edits(
    inner: &Inner,
    spec: &ContainerSpec,
    record: &EditRecord,
    plan: &mut LaunchPlan,
) -> Result<ContainerSpec, String> {
    let (edits, mut spec) = (record.edits(), spec.clone());
    let needed = [
        ("devices", "device nodes", !edits.device_nodes.is_empty()),
        ("filesystem", "mounts", !edits.mounts.is_empty()),
        ("volumes", "mounts", !edits.mounts.is_empty()),
        ("user", "groups", !edits.additional_gids.is_empty()),
    ];
    if let Some((name, what, _)) = (needed.iter()).find(|(name, _, is_used)| *is_used && is_disabled(inner, name)) {
        return Err(format!(
            "{what} need the isolator {name}, which this agent does not use"
        ));
    }
    edits.apply_to_process(&mut spec);
    plan.devices = edits.resolve_nodes(record.owner)?;
    if !edits.hooks.is_empty() {
        let written = hooks::write_bundle(inner, &spec, &edits);
        plan.staged_root = written.map_err(|error| format!("failed to write the OCI bundle: {error}"))?;
    }
    plan.edit_mounts = edits.mounts;
    Ok(spec)
}

fn pauses(record: &EditRecord) -> Vec<Pause> {
    match record.edits().has_hook(HookName::StartContainer) {
        true => vec![Pause::Mounted, Pause::Unprivileged],
        false => Vec::from_iter(edits::needs_isolate(record).then_some(Pause::Mounted)),
    }
}

/// Runs the hooks and modules of each pause, and returns the supervisor's final report.
fn serve_pauses(
    inner: &Arc<Inner>,
    spec: &ContainerSpec,
    record: &EditRecord,
    mut resume: File,
    pipe: &mut File,
) -> Result<Report, LaunchError> {
    for pause in pauses(record) {
        let report = next_report(spec, pipe)?;
        if report.errno != 0 {
            return Ok(report);
        }
        let served = match pause {
            Pause::Mounted => edits::isolate(inner, &spec.id, record, report.task.pid),
            Pause::Unprivileged => start_hooks::run(inner, spec, &record.edits(), &report),
        };
        if let Err(reason) = served.and_then(|()| resume.write_all(&[0]).map_err(|error| error.to_string())) {
            drop(resume);
            wait_for_supervisor(&report);
            return Err(edit_error(spec, reason));
        }
    }
    next_report(spec, pipe)
}

fn next_report(spec: &ContainerSpec, pipe: &mut File) -> Result<Report, LaunchError> {
    read_report(pipe).map_err(|error| failed(spec, "read the supervisor's report", &error))
}

fn edit_error(spec: &ContainerSpec, reason: String) -> LaunchError {
    launch_error(spec, "set up devices and modules", reason, 0)
}

fn is_disabled(inner: &Inner, name: &str) -> bool {
    inner.isolators.iter().all(|isolator| isolator.name() != name)
}

/// Validates the fields that come from the framework.
pub(super) fn check(spec: &ContainerSpec) -> Result<(), (&'static str, String)> {
    let reject = |field, reason: &str| Err((field, reason.to_owned()));
    if !spec.id.is_valid() {
        return reject(
            "id",
            "expected 1 to 128 characters of [A-Za-z0-9._-], not starting with a dot",
        );
    }
    if spec.argv.first().is_none_or(String::is_empty) {
        return reject("argv", "must begin with a program");
    }
    if !spec.sandbox.is_absolute() {
        return reject("sandbox", "must be an absolute path");
    }
    for (name, value) in &spec.environment {
        if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') {
            return Err((
                "environment",
                format!("{name:?}: a name must not be empty or contain = or NUL, and a value must not contain NUL"),
            ));
        }
    }
    if spec.argv.iter().any(|argument| argument.contains('\0')) {
        return reject("argv", "must not contain a NUL character");
    }
    Ok(())
}

fn check_isolators(inner: &Inner, spec: &ContainerSpec) -> Result<(), (&'static str, String)> {
    let requested = &spec.confinement;
    let has_capabilities = requested.effective | requested.bounding != 0;
    let has_devices = (spec.resources.devices.keys()).any(|name| inner.inventory.is_device(name));
    // A rootless agent links the volumes that it cannot mount.
    let mounts_volumes = !spec.volumes.is_empty() && inner.rootless.is_none();
    let needed = [
        ("rlimits", "rlimit_info", !requested.rlimits.is_empty()),
        ("capabilities", "linux_info", has_capabilities),
        ("devices", "devices", has_devices),
        ("volumes", "container.volumes", !spec.volumes.is_empty()),
        ("filesystem", "container.volumes", mounts_volumes),
        ("filesystem", "container.mesos.image", spec.image.is_some()),
        ("user", "container.mesos.image", spec.image.is_some()),
    ];
    match needed
        .into_iter()
        .find(|(name, _, requested)| *requested && is_disabled(inner, name))
    {
        Some((name, field, _)) => Err((
            field,
            format!("needs the isolator {name}, which this agent does not use"),
        )),
        None => Ok(()),
    }
}

fn encode(inner: &Inner, spec: &ContainerSpec, launch_plan: &LaunchPlan, pauses: &[Pause]) -> io::Result<Vec<u8>> {
    let mut steps = Steps::default();
    join_cgroups(inner, spec, &mut steps)?;
    network::join(spec, &mut steps)?;
    steps.append(&launch_plan.mount_sources);
    steps.append(&launch_plan.mounts);
    if launch_plan.clone_flags & libc::CLONE_NEWNS as u64 != 0 {
        network::mount_files(inner, spec, &mut steps)?;
    }
    steps.append(&launch_plan.volumes);
    if pauses.contains(&Pause::Mounted) {
        steps.push(&Step::Pause);
    }
    steps.append(&launch_plan.pivot);
    steps.append(&launch_plan.rules);
    // As root, because the user may lack access to the sandbox's ancestors. The streams are then opened as the user.
    steps.push(&Step::WorkingDirectory(&network::c_path(spec.working_directory())?));
    steps.append(&launch_plan.privileges);
    if pauses.contains(&Pause::Unprivileged) {
        steps.push(&Step::Pause);
    }
    push_streams(spec, &mut steps)?;
    steps.append(&launch_plan.confinement);

    let state_dir = inner.records.directory(&spec.id);
    let file = |file: &str| match &inner.cgroups.unified {
        Some(unified) => unified.hierarchy().path(&spec.id, file),
        None => String::new(),
    };
    let (cgroup, cgroup_kill, cpu_stat) = (file(""), file("cgroup.kill"), file("cpu.stat"));
    let cgroup_procs = inner
        .cgroups
        .hierarchies()
        .first()
        .map(|hierarchy| hierarchy.path(&spec.id, "cgroup.procs"));
    let watched = &launch_plan.watched;
    let settings = Settings {
        pid_namespace: launch_plan.pid_namespace,
        input: match spec.input {
            ContainerInput::Empty => plan::INPUT_NONE,
            ContainerInput::Pipe => plan::INPUT_PIPE,
            ContainerInput::Terminal(_) => plan::INPUT_TERMINAL,
        },
        clone_flags: launch_plan.clone_flags | spec.hostname.as_ref().map_or(0, |_| libc::CLONE_NEWUTS as u64),
        boot_id: inner.boot_id.as_bytes(),
        state_dir: state_dir.as_os_str().as_encoded_bytes(),
        cgroup: cgroup.as_bytes(),
        cgroup_kill: cgroup_kill.as_bytes(),
        cgroup_procs: cgroup_procs.as_deref().unwrap_or_default().as_bytes(),
        oom_control: watched.oom_control.as_bytes(),
        oom_event_control: watched.oom_event_control.as_bytes(),
        oom_events: watched.oom_events.as_bytes(),
        memory_limit: watched.memory_limit.as_bytes(),
        memory_peak: watched.memory_peak.as_bytes(),
        cpu_stat: cpu_stat.as_bytes(),
        logs: match spec.input {
            // A terminal has one output stream, written to one file.
            ContainerInput::Terminal(_) => b"",
            _ => spec.sandbox.as_os_str().as_encoded_bytes(),
        },
        log_bytes: inner.logs.bytes_max / u64::from(inner.logs.files.max(1)),
        log_files: inner.logs.files,
        log_owner: (spec.user.uid, spec.user.gid),
        attached: spec.attached,
    };
    encode_plan(&settings, spec, &steps)
}

/// Adds the steps for the standard streams. Output goes to the supervisor, which rotates the log files.
fn push_streams(spec: &ContainerSpec, steps: &mut Steps) -> io::Result<()> {
    match spec.input {
        ContainerInput::Empty => steps.push(&Step::Stdio {
            descriptor: 0,
            path: c"/dev/null",
        }),
        ContainerInput::Pipe => steps.push(&Step::Stream(0)),
        ContainerInput::Terminal(WindowSize { rows, columns }) => {
            // Without an image, use the working directory: the user may lack access to the sandbox's absolute path.
            let sandbox = spec.image.as_ref().map_or(".", |_| ImageRoot::SANDBOX);
            let log = &CString::new(format!("{sandbox}/stdout"))?;
            steps.push(&Step::Console { rows, columns, log });
            return Ok(());
        }
    }
    steps.push(&Step::Stream(1));
    steps.push(&Step::Stream(2));
    Ok(())
}

/// Adds the steps that join the v1 cgroups, including those of modules. The process is created directly in its v2 cgroup.
pub(super) fn join_cgroups(inner: &Inner, spec: &ContainerSpec, steps: &mut Steps) -> io::Result<()> {
    let hierarchies = inner.cgroups.hierarchies().iter();
    for hierarchy in hierarchies.filter(|hierarchy| hierarchy.version == Version::V1) {
        // The process has one thread. A write to `cgroup.procs` would take a host-wide lock, and wait for an RCU grace
        // period of 10 ms or more. Since Linux 6.0, a thread that moves itself through `tasks` skips that lock.
        let tasks = CString::new(hierarchy.path(&spec.id, "tasks"))?;
        steps.push(&Step::JoinCgroup(&tasks));
    }
    for tasks in edits::cgroup_files(inner, &spec.id) {
        steps.push(&Step::JoinCgroup(&network::c_path(&tasks)?));
    }
    Ok(())
}

pub(super) fn encode_plan(settings: &Settings<'_>, spec: &ContainerSpec, steps: &Steps) -> io::Result<Vec<u8>> {
    let variables: Vec<String> = spec
        .environment
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let variables: Vec<&[u8]> = variables.iter().map(|variable| variable.as_bytes()).collect();
    let argv: Vec<&[u8]> = spec.argv.iter().map(|argument| argument.as_bytes()).collect();
    let bytes = plan::encode(settings, &argv, &variables, steps).map_err(io::Error::other)?;
    if bytes.len() > plan::PLAN_BYTES_MAX {
        return Err(io::Error::from_raw_os_error(rustix::io::Errno::TOOBIG.raw_os_error()));
    }
    Ok(bytes)
}

pub(super) fn write_plan(plan: &[u8]) -> io::Result<File> {
    let mut file = File::from(rustix::fs::memfd_create("proffer-plan", MemfdFlags::CLOEXEC)?);
    file.write_all(plan)?;
    Ok(file)
}

pub(super) fn describe_stage(spec: &ContainerSpec, plan: &[u8], stage: Stage) -> String {
    match stage {
        Stage::Plan => "read the launch plan".into(),
        Stage::StateDirectory => "open the container's state directory".into(),
        Stage::Supervisor => "create the supervisor".into(),
        Stage::Watch => "set up the supervisor's monitoring".into(),
        Stage::Logs => format!("create stdout and stderr in {}", spec.sandbox.display()),
        Stage::Clone => "create the container's namespaces".into(),
        Stage::Record => "write the container's state file".into(),
        Stage::Exec => format!("execute {}", spec.argv[0]),
        Stage::Step(index) => Plan::parse(plan)
            .and_then(|plan| plan.steps().nth(index as usize).map(|step| step.to_string()))
            .unwrap_or_else(|| format!("run step {index} of the launch plan")),
    }
}

pub(super) fn rejected(spec: &ContainerSpec, field: &str, reason: String) -> LaunchError {
    launch_error(spec, &format!("validate {field}"), reason, 0)
}

pub(super) fn failed(spec: &ContainerSpec, stage: &str, error: &io::Error) -> LaunchError {
    launch_error(spec, stage, error.to_string(), error.raw_os_error().unwrap_or(0))
}

fn launch_error(spec: &ContainerSpec, stage: &str, reason: String, errno: i32) -> LaunchError {
    LaunchError {
        id: spec.id.clone(),
        stage: stage.to_owned(),
        reason,
        errno,
        is_exec: false,
    }
}

pub(super) fn isolation_error(spec: &ContainerSpec, isolator: &str, error: isolators::Error) -> LaunchError {
    let errno = error.errno();
    match error {
        isolators::Error::Rejected { field, reason } => rejected(spec, field, reason),
        error => {
            let cause = std::error::Error::source(&error).map(|cause| cause.to_string());
            let reason = cause.unwrap_or_else(|| "not available on this host".into());
            launch_error(spec, &format!("apply isolator {isolator}: {error}"), reason, errno)
        }
    }
}
