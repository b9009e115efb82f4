//! Test support: a fake master, and the agent as a child process.

#![allow(unreachable_pub, reason = "a test crate exports nothing")]

pub mod fake_master;

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use proffer_proto::api::agent_operator_client::AgentOperatorClient;
use proffer_proto::internal::link::{self, agent_message, master_message};
use proffer_proto::lifecycle;
use proffer_proto::v1;
use proffer_skip::wait::Wait;

use fake_master::{AGENT, Handler, Stream, scalar};

/// The timeout of every wait, generous for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// How much of the agent's log a failed test shows.
const LOG_LINES: usize = 100;
pub const FRAMEWORK: &str = "framework-1";

/// The fake master's state.
#[derive(Default)]
pub struct State {
    pub registers: Vec<link::Register>,
    pub updates: VecDeque<link::StatusUpdate>,
    pub unregistered: bool,
    /// The agent's total resources, as last reported.
    pub resources: Vec<v1::Resource>,
    /// The numbers of the pings that were answered.
    pub pongs: Vec<u64>,
    pub exited: Vec<link::ExecutorExited>,
    /// The layouts that the agent reported as applied.
    pub applied: Vec<link::LayoutApplied>,
    /// The agent's problems, as last reported.
    pub problems: Vec<link::Problem>,
    /// The replies to life cycle requests.
    replies: VecDeque<lifecycle::Reply>,
    /// When each task was first reported in each state.
    pub seen: HashMap<(String, i32), Instant>,
    stream: Option<Stream>,
    /// Whether updates are acknowledged as they come.
    pub acknowledges: bool,
}

/// A fake master that a test scripts, and that records the agent's messages.
pub type FakeMaster = fake_master::FakeMaster<State>;

impl FakeMaster {
    pub async fn start() -> anyhow::Result<Self> {
        let state = State {
            acknowledges: true,
            ..State::default()
        };
        Self::serve(state).await
    }

    pub async fn send(&self, body: master_message::Body) -> anyhow::Result<()> {
        self.look(|state| state.stream.as_ref().context("no agent is attached")?.send(body))
    }

    pub async fn registered(&self, times: usize) -> anyhow::Result<link::Register> {
        until("the agent registers", || {
            self.look(|state| (state.registers.len() >= times).then(|| state.registers[times - 1].clone()))
        })
        .await
    }

    /// Launches tasks on an executor, which is started unless it is there.
    pub async fn launch_on(
        &self,
        executor: v1::ExecutorInfo,
        tasks: Vec<v1::TaskInfo>,
        group: bool,
        start_executor: bool,
    ) -> anyhow::Result<()> {
        let framework = v1::FrameworkInfo {
            user: "nobody".into(),
            name: "test".into(),
            id: Some(FRAMEWORK.into()),
            ..Default::default()
        };
        let launch = link::Launch {
            framework,
            executor: Some(Box::new(executor)),
            tasks,
            group: Some(group),
            start_executor: Some(start_executor),
        };
        self.send(master_message::Body::Launch(launch)).await
    }

    pub async fn launch(&self, task: v1::TaskInfo) -> anyhow::Result<()> {
        let framework = v1::FrameworkInfo {
            user: "nobody".into(),
            name: "test".into(),
            id: Some(v1::FrameworkId {
                value: FRAMEWORK.into(),
            }),
            ..Default::default()
        };
        let launch = link::Launch {
            framework,
            tasks: vec![task],
            ..Default::default()
        };
        self.send(master_message::Body::Launch(launch)).await
    }

    pub async fn kill(&self, task: &str, grace: Duration) -> anyhow::Result<()> {
        let grace_period = Some(v1::DurationInfo {
            nanoseconds: i64::try_from(grace.as_nanos())?,
        });
        let kill = link::Kill {
            framework_id: v1::FrameworkId {
                value: FRAMEWORK.into(),
            },
            task_id: v1::TaskId { value: task.into() },
            kill_policy: Some(v1::KillPolicy { grace_period }),
            ..Default::default()
        };
        self.send(master_message::Body::Kill(kill)).await
    }

    /// Sends a ping and waits for its answer. The agent has then handled all earlier messages.
    pub async fn ping(&self) -> anyhow::Result<()> {
        let sequence = self.look(|state| state.pongs.last().map_or(1, |last| last + 1));
        let ping = link::Ping { sequence, now_ms: None };
        self.send(master_message::Body::Ping(ping)).await?;
        until("a ping is answered", || {
            self.look(|state| state.pongs.contains(&sequence).then_some(()))
        })
        .await
    }

    /// Sends a life cycle request, and waits for the next reply.
    pub async fn request(&self, request: &lifecycle::Request) -> anyhow::Result<lifecycle::Reply> {
        let message = link::FrameworkMessage {
            framework_id: FRAMEWORK.into(),
            executor_id: lifecycle::EXECUTOR_ID.into(),
            data: request.encode(),
        };
        self.send(master_message::Body::FrameworkMessage(message)).await?;
        until("the agent replies", || self.look(|state| state.replies.pop_front())).await
    }

    /// Waits until a task was reported in a state, and returns when.
    pub async fn seen(&self, task: &str, wanted: v1::TaskState) -> anyhow::Result<Instant> {
        let key = (task.to_owned(), i32::from(wanted));
        until(&format!("{task} is {}", wanted.as_str_name()), || {
            self.look(|state| state.seen.get(&key).copied())
        })
        .await
    }

    /// Waits until an executor's container is gone.
    pub async fn exited(&self, executor: &str) -> anyhow::Result<i32> {
        until(&format!("the executor {executor} has ended"), || {
            self.look(|state| {
                let mut exited = state.exited.iter();
                exited
                    .find(|exited| exited.executor_id.value == executor)
                    .map(|exited| exited.status)
            })
        })
        .await
    }

    /// Sends a volume layout, and waits until the agent has applied it.
    pub async fn lay_out(&self, layout: link::Layout) -> anyhow::Result<link::LayoutApplied> {
        let (before, version) = (self.look(|state| state.applied.len()), layout.version);
        self.send(master_message::Body::Layout(layout)).await?;
        until("the agent applies its layout", || {
            self.look(|state| {
                let mut since = state.applied.iter().skip(before);
                since.find(|applied| applied.version == version).cloned()
            })
        })
        .await
    }

    /// Waits until the agent has this total of a scalar resource.
    pub async fn offers(&self, name: &str, amount: f64) -> anyhow::Result<()> {
        let is_wanted = |resource: &v1::Resource| *resource == scalar(name, amount);
        until(&format!("the agent offers {name}:{amount}"), || {
            self.look(|state| state.resources.iter().any(is_wanted).then_some(()))
        })
        .await
    }

    /// Waits until a task has terminated. Returns its state and, unless it finished, its message.
    pub async fn terminal(&self, task: &str) -> anyhow::Result<(v1::TaskState, Option<String>)> {
        use v1::TaskState::{TaskFinished, TaskKilling, TaskRunning, TaskStaging, TaskStarting};
        let is_terminal = |status: &&v1::TaskStatus| {
            status.task_id.value == task
                && !matches!(status.state(), TaskStaging | TaskStarting | TaskRunning | TaskKilling)
        };
        let find = |state: &mut State| {
            state
                .updates
                .iter()
                .map(|update| &update.status)
                .find(is_terminal)
                .cloned()
        };
        let status = until(&format!("{task} terminates"), || self.look(find)).await?;
        Ok((
            status.state(),
            status.message.clone().filter(|_| status.state() != TaskFinished),
        ))
    }

    /// Waits for an update of a task with this state.
    pub async fn update(&self, task: &str, wanted: v1::TaskState) -> anyhow::Result<v1::TaskStatus> {
        until(&format!("{task} is {}", wanted.as_str_name()), || {
            self.look(|state| {
                let found = state
                    .updates
                    .iter()
                    .find(|update| update.status.task_id.value == task && update.status.state() == wanted);
                found.map(|update| update.status.clone())
            })
        })
        .await
    }
}

impl Handler for State {
    fn registered(&mut self, register: link::Register, stream: Stream) {
        self.resources.clone_from(&register.agent.resources);
        self.registers.push(register);
        self.stream = Some(stream);
    }

    fn received(&mut self, message: agent_message::Body, stream: &Stream) {
        match message {
            agent_message::Body::StatusUpdate(update) => {
                let key = (update.status.task_id.value.clone(), update.status.state);
                self.seen.entry(key).or_insert_with(Instant::now);
                if self.acknowledges {
                    stream.acknowledge(&update);
                }
                self.updates.push_back(update);
            }
            agent_message::Body::ExecutorExited(exited) => self.exited.push(exited),
            agent_message::Body::LayoutApplied(applied) => self.applied.push(applied),
            agent_message::Body::ExecutorMessage(message) => {
                self.replies.extend(lifecycle::Reply::decode(&message.data))
            }
            agent_message::Body::Resources(resources) => self.resources = resources.total,
            agent_message::Body::Conditions(conditions) => self.problems = conditions.problems,
            agent_message::Body::Pong(pong) => self.pongs.push(pong.sequence),
            agent_message::Body::Unregister(_) => self.unregistered = true,
            _ => {}
        }
    }
}

/// An agent process, with all its files in one directory.
pub struct AgentProcess {
    directory: tempfile::TempDir,
    pub cgroup_root: String,
    master: String,
    /// The work directory; `work` by default.
    pub work: PathBuf,
    pub resources: String,
    /// The agent binary; the current build by default.
    pub program: PathBuf,
    /// Additional flags.
    pub flags: Vec<String>,
    /// A file that stands for the machine's boot id.
    pub boot_id: Option<PathBuf>,
    /// The umask that it inherits, in octal.
    pub umask: Option<&'static str>,
    pub child: Option<Child>,
}

impl AgentProcess {
    pub fn start(master: &FakeMaster) -> anyhow::Result<Self> {
        Self::start_with(&master.address)
    }

    /// With a master at an address.
    pub fn start_with(master: &str) -> anyhow::Result<Self> {
        Self::start_as(master, &[])
    }

    /// With further flags.
    pub fn start_as(master: &str, flags: &[&str]) -> anyhow::Result<Self> {
        let mut agent = Self::prepare(master)?;
        agent.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        agent.restart()?;
        Ok(agent)
    }

    /// Prepares an agent without starting it.
    pub fn prepare(master: &str) -> anyhow::Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        // Not under /tmp, which containers replace: tests must be able to attempt forbidden access here.
        let directory = tempfile::Builder::new()
            .prefix("proffer-agent-test-")
            .tempdir_in("/var/tmp")?;
        // Tasks of other users must reach their sandboxes.
        std::fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        let cgroup_root = format!("proffer-agent-test-{}-{number}", std::process::id());
        Ok(Self {
            work: directory.path().join("work"),
            resources: "cpus:4;mem:1024;disk:1024;ports:[31900-31909]".into(),
            flags: Vec::new(),
            boot_id: None,
            umask: None,
            program: program(),
            directory,
            cgroup_root,
            master: master.to_owned(),
            child: None,
        })
    }

    pub fn restart(&mut self) -> anyhow::Result<()> {
        let _ = std::fs::remove_file(self.path("address"));
        self.child = Some(self.another()?);
        Ok(())
    }

    /// Starts a process with the same settings.
    pub fn another(&self) -> anyhow::Result<Child> {
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.path("log"))?;
        let program = &self.program;
        let mut command = match (&self.boot_id, self.umask) {
            (None, None) => Command::new(program),
            (None, Some(umask)) => {
                let mut command = Command::new("sh");
                command.args(["-c", "umask $0 && exec \"$@\"", umask]).arg(program);
                command
            }
            (Some(boot_id), _) => {
                let bind = "mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\"";
                let mut command = Command::new("unshare");
                command.args(["--mount", "sh", "-c", bind]).arg(boot_id).arg(program);
                command
            }
        };
        let child = command
            .args(["--master", &self.master, "--listen", "127.0.0.1:0"])
            .args(["--resources", &self.resources, "--log-level", "debug,h2=info"])
            .args(["--cgroup-root", &self.cgroup_root])
            // Hides the host's devices and modules, unless a test sets the flags.
            .envs([("PROFFER_AGENT_CDI_SPEC_DIRS", ""), ("PROFFER_AGENT_MODULE_DIR", "")])
            .arg("--work-dir")
            .arg(&self.work)
            .arg("--runtime-dir")
            .arg(self.path("run"))
            .arg("--address-file")
            .arg(self.path("address"))
            .args(&self.flags)
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()?;
        Ok(child)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn signal(&mut self, signal: rustix::process::Signal) -> anyhow::Result<()> {
        let child = self.child.as_mut().context("the agent does not run")?;
        let pid = rustix::process::Pid::from_child(child);
        rustix::process::kill_process(pid, signal)?;
        Ok(())
    }

    /// Waits until the process has exited.
    pub async fn ended(&mut self) -> anyhow::Result<std::process::ExitStatus> {
        let mut child = self.child.take().context("the agent does not run")?;
        until("the agent ends", || child.try_wait().ok().flatten()).await
    }

    pub async fn kill(&mut self) -> anyhow::Result<()> {
        self.signal(rustix::process::Signal::KILL)?;
        self.ended().await?;
        Ok(())
    }

    pub async fn call(&self, call: v1::agent::Call) -> anyhow::Result<v1::agent::Response> {
        let path = self.path("address");
        let address = until("the agent listens", || std::fs::read_to_string(&path).ok()).await?;
        let mut client = AgentOperatorClient::connect(format!("http://{address}")).await?;
        Ok(client.submit(call).await?.into_inner())
    }

    /// Waits until a line of its log has this text, and returns the line.
    pub async fn says(&self, text: &str) -> anyhow::Result<String> {
        until(&format!("the agent says {text:?}"), || {
            let log = std::fs::read_to_string(self.path("log")).ok()?;
            log.lines().find(|line| line.contains(text)).map(str::to_owned)
        })
        .await
    }

    /// What a task has printed so far.
    pub async fn output(&self, task: &str) -> anyhow::Result<String> {
        let data = self.call(read_file(task, "stdout")).await?.read_file;
        Ok(String::from_utf8(data.context("its output")?.data)?)
    }

    /// Waits until a task has printed this text.
    pub async fn printed(&self, task: &str, text: &str) -> anyhow::Result<()> {
        let printed = async || {
            let output = self.output(task).await?;
            Ok(if output.contains(text) { Ok(()) } else { Err(output) })
        };
        Wait::up_to(PATIENCE)
            .until(&format!("{task} prints {text:?}"), printed)
            .await
    }

    /// Returns the remaining container cgroups. Process names would not identify leftovers.
    pub fn cgroups_left(&self) -> Vec<PathBuf> {
        let roots = std::fs::read_dir("/sys/fs/cgroup")
            .into_iter()
            .flatten()
            .filter_map(Result::ok);
        let roots = roots.map(|entry| entry.path()).chain([PathBuf::from("/sys/fs/cgroup")]);
        roots
            .map(|root| root.join(&self.cgroup_root))
            .filter(|path| has_children(path))
            .collect()
    }
}

fn has_children(path: &Path) -> bool {
    std::fs::read_dir(path)
        .is_ok_and(|mut entries| entries.any(|entry| entry.is_ok_and(|e| e.file_type().is_ok_and(|t| t.is_dir()))))
}

impl Drop for AgentProcess {
    fn drop(&mut self) {
        // Shown only for failed tests.
        let log = std::fs::read_to_string(self.path("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines.len().saturating_sub(LOG_LINES);
        eprintln!("--- the end of the agent's log ---\n{}", lines[last..].join("\n"));
        self.end_in_order();
        // Unmounts the volumes of an agent that could not do so itself.
        let volumes = self.work.join("volumes");
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        for point in mounts.lines().filter_map(|line| line.split(' ').nth(4)) {
            if Path::new(point).starts_with(&volumes) {
                let _ = rustix::mount::unmount(point, rustix::mount::UnmountFlags::DETACH);
            }
        }
    }
}

impl AgentProcess {
    fn end_in_order(&mut self) {
        // An orderly shutdown removes the containers and cgroups.
        let deadline = Instant::now() + PATIENCE;
        if self.child.is_none() {
            let _ = self.restart();
        }
        // Before it listens, it may not have installed its signal handlers.
        let address = self.path("address");
        let runs = |child: &mut Child| matches!(child.try_wait(), Ok(None));
        while self.child.as_mut().is_some_and(runs) && !address.exists() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        let _ = self.signal(rustix::process::Signal::USR1);
        let Some(mut child) = self.child.take() else { return };
        while Instant::now() < deadline {
            if matches!(child.try_wait(), Ok(Some(_)) | Err(_)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// Returns the agent binary built with the tests, or `$PROFFER_AGENT`, as in the test VM.
fn program() -> PathBuf {
    let elsewhere = std::env::var_os("PROFFER_AGENT");
    elsewhere.map_or_else(|| env!("CARGO_BIN_EXE_proffer-agent").into(), PathBuf::from)
}

/// Adds a scalar resource to a task.
pub fn requesting(mut task: v1::TaskInfo, name: &str, amount: f64) -> v1::TaskInfo {
    task.resources.push(scalar(name, amount));
    task
}

/// Returns true if a program is installed, or else reports a skip.
pub fn has_program(name: &str) -> bool {
    let is_installed = (["/usr/bin", "/usr/sbin"].iter()).any(|directory| PathBuf::from(directory).join(name).exists());
    if !is_installed {
        proffer_skip::skip!("no {name}");
    }
    is_installed
}

/// A task that runs a shell command.
pub fn shell(id: &str, command: &str) -> v1::TaskInfo {
    v1::TaskInfo {
        name: id.into(),
        task_id: v1::TaskId { value: id.into() },
        agent_id: v1::AgentId { value: AGENT.into() },
        resources: vec![scalar("cpus", 0.5), scalar("mem", 64.0)],
        command: Some(v1::CommandInfo {
            value: Some(command.into()),
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub fn with_label(mut task: v1::TaskInfo, key: &str, value: &str) -> v1::TaskInfo {
    task.labels.get_or_insert_default().labels.push(v1::Label {
        key: key.into(),
        value: Some(value.into()),
    });
    task
}

/// The text of a file in a task's sandbox, as the operator API gives it.
pub fn read_file(task: &str, file: &str) -> v1::agent::Call {
    let path = format!("/frameworks/{FRAMEWORK}/executors/{task}/runs/latest/{file}");
    let read_file = v1::agent::call::ReadFile {
        path,
        offset: 0,
        length: None,
    };
    let mut call = v1::agent::Call {
        read_file: Some(read_file),
        ..Default::default()
    };
    call.set_type(v1::agent::call::Type::ReadFile);
    call
}

/// Makes the agent require authentication, and waits until it does.
pub async fn close(master: &FakeMaster, agent: &AgentProcess) -> anyhow::Result<()> {
    let access = link::Access {
        closed: true,
        ..link::Access::default()
    };
    master.send(master_message::Body::Access(access)).await?;
    until("the agent remembers it", || {
        agent.path("work/access").exists().then_some(())
    })
    .await
}

/// Waits for a condition.
pub async fn until<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    Wait::up_to(PATIENCE).until(what, async || Ok(check())).await
}

/// Returns true if this host can run containers, or else prints why not.
pub fn can_contain() -> anyhow::Result<bool> {
    if !rustix::process::geteuid().is_root() {
        proffer_skip::skip!("needs root");
        return Ok(false);
    }
    ensure!(Path::new("/sys/fs/cgroup").exists(), "no cgroups are mounted");
    Ok(true)
}
