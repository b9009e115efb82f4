//! `proffer run`: runs one command as a task of the cluster.
//!
//! This process acts as a framework with one task. It declares its demand, accepts the first offer that fits, and
//! copies the task's output. Then it removes the framework and exits with the task's exit code. If this process dies, the masters
//! remove the framework and its task.

mod container;
#[cfg(feature = "jobs")]
mod detach;
mod input;
mod network;
mod outcome;
mod output;
mod pending;
mod requirements;
mod resources;
mod scheduler;

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use proffer_proto::output_labels;
use proffer_proto::v1::{ContainerId, Secret, TaskStatus};
use proffer_sdk::offers;
use proffer_sdk::operator::AgentTokens;
use proffer_sdk::upload::{self, Destination, UploadError};
use proffer_sdk::{Driver, Masters, Options, RunError, Sender, Task};
use proffer_task_spec::constraints::{self, Constraint};
use proffer_task_spec::container_options::ContainerOptions;
use proffer_task_spec::secret_text::SecretText;
use proffer_task_spec::task_info;
use proffer_task_spec::volumes::{self, Mode, VolumeSource, VolumeSpec};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::archive::Archive;
use super::exec::Signals;
use super::session::stdio::{Stream, WriteError, warn};
use super::terminal::{self, RawTerminal};
use super::{ClusterArgs, name_and_value, own_framework, session};
use crate::exit::Failure;
use container::ContainerArgs;
use network::{HostPort, Network, PublishedPort, has_network};
use outcome::Outcome;
use output::{AgentEndpoint, CopyResult, OutputStream};
use pending::PendingReporter;
use requirements::Requirements;
use resources::ResourceArgs;
use scheduler::{Event, RunScheduler, TaskControl, TaskLocation};

/// How long the task survives while this process is disconnected from the master.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between SIGTERM and SIGKILL for the task after this process has died. Together with [`FAILOVER_TIMEOUT`],
/// the task is gone within ten seconds.
const KILL_GRACE: Duration = Duration::from_secs(3);
/// Timeout for removing the framework at exit.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    resources: ResourceArgs,
    /// Name of the task; by default the program's name.
    #[arg(long)]
    name: Option<String>,
    /// Container image, such as `nginx:1.27`; by default the agent's file system is used. Without a command, the
    /// image's own runs.
    #[arg(long, value_name = "NAME")]
    image: Option<String>,
    /// Pass the words after `--` as arguments to the image's entry point. Implied if the first word begins with `-`.
    #[arg(long = "args", requires = "image")]
    as_arguments: bool,
    /// Check the registry for a newer image, even if the agent has it cached.
    #[arg(long, requires = "image")]
    pull: bool,
    #[command(flatten)]
    container: ContainerArgs,
    /// Unix user of the task; by default your own, `nobody` if you are root, or the image's user.
    #[arg(long, short)]
    user: Option<String>,
    /// Environment variable for the command, which may contain `{{secret.ROLE/NAME}}`; can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = name_and_value)]
    env: Vec<(String, String)>,
    /// Environment variable set to a secret stored with `proffer secret put`; can be repeated.
    #[arg(long, value_name = "NAME=ROLE/SECRET", value_parser = name_and_value)]
    secret: Vec<(String, String)>,
    /// File to fetch into the working directory first, as a URL or a path on the agent; can be repeated.
    #[arg(long, value_name = "URI")]
    fetch: Vec<String>,
    /// Directory whose contents are copied into the working directory first, up to 250 MiB.
    #[arg(long, value_name = "DIR")]
    upload: Option<PathBuf>,
    /// Directory of the agent to mount, read-only by default; can be repeated. The agent's --host-volumes must allow it.
    #[arg(long, value_name = "HOST_PATH:PATH[:ro|rw]", value_parser = host_volume)]
    volume: Vec<VolumeSpec>,
    /// Run only on agents with this attribute; can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    attribute: Vec<(String, String)>,
    /// Run only on agents that meet this constraint, such as `rack:LIKE:r[12]`; can be repeated. The operators are LIKE,
    /// UNLIKE and CLUSTER.
    #[arg(long, value_name = "ATTRIBUTE:OPERATOR:VALUE")]
    constraint: Vec<Constraint>,
    /// Network to join: `default` for a private address, the name of a CNI network, or `host`. The default is `host`,
    /// except that the entry point of an image that exposes a port gets `default`.
    #[arg(long, value_name = "NAME")]
    network: Option<String>,
    /// Publish a container port on the host; can be repeated.
    #[arg(long, short, value_name = "[HOST_PORT:]PORT[/udp]", value_parser = network::published)]
    publish: Vec<PublishedPort>,
    /// Allocate a port of the host, which the command gets in $PORT; any free one without a number. Can be repeated,
    /// for $PORT0, $PORT1 and so on.
    #[arg(long, value_name = "NUMBER", num_args = 0..=1, default_missing_value = "any")]
    #[arg(value_parser = network::host_port, conflicts_with_all = ["network", "publish"])]
    port: Vec<HostPort>,
    /// Role whose resources are used; by default your only role, or else `*`.
    #[arg(long)]
    role: Option<String>,
    /// Kill the command after this time, such as 90s or 2h.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration)]
    time_limit: Option<Duration>,
    /// Forward standard input to the command; without this flag it is empty. Like `proffer exec`, it needs a credential
    /// or the agent's token.
    #[arg(long, short)]
    interactive: bool,
    /// Allocate a terminal for the command. Use `-it` for a shell.
    #[arg(long, short)]
    tty: bool,
    /// Submit the command as a batch job, print the job's id, and exit. See `proffer job`.
    #[cfg(feature = "jobs")]
    #[arg(long, short, conflicts_with_all = ["interactive", "tty", "port", "publish", "network", "pull"])]
    detach: bool,
    /// File with the agent's token; by default the agent's own token file, which root can read on that machine.
    #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Program and its arguments. No shell is involved: for pipes and variables use `sh -c '...'`.
    #[arg(last = true, required_unless_present = "image", value_name = "COMMAND")]
    command: Vec<String>,
}

impl RunArgs {
    /// Returns the program and its arguments, or `None` if the image's entry point runs.
    fn program(&self) -> Option<(&String, &[String])> {
        let is_argument = |word: &str| self.as_arguments || self.image.is_some() && word.starts_with('-');
        self.command.split_first().filter(|(first, _)| !is_argument(first))
    }

    fn network(&self) -> Network {
        Network {
            name: self.network.clone(),
            published: self.publish.clone(),
            prefers_default: self.program().is_none() && self.port.is_empty(),
        }
    }

    /// The host ports to allocate; `None` for any.
    fn host_ports(&self) -> impl Iterator<Item = Option<u16>> {
        let published = self.publish.iter().map(|published| published.host);
        published.chain(self.port.iter().map(|port| port.0))
    }

    /// Returns the requirements on the agent. A network that no agent lists is not among them: an agent may have
    /// gained it since its last report. If not, the launch fails, and the agent reports why the network is missing.
    async fn requirements(&self, cluster: &ClusterArgs, role: &str, container: ContainerOptions) -> Requirements {
        let mut network = self.network().required().map(str::to_owned);
        if let Some(name) = &network
            && let Ok(agents) = cluster.operator().get_agents().await
            && !agents.agents.is_empty()
            && !agents
                .agents
                .iter()
                .any(|agent| has_network(&agent.agent_info.attributes, name))
        {
            network = None;
        }
        let mut shape = self.task().shape().clone();
        let resources = self.resources.to_spec();
        shape.scalars = resources
            .scalars()
            .map(|(name, amount)| (name.to_owned(), amount))
            .collect();
        Requirements {
            role: role.to_owned(),
            shape,
            container,
            constraints: self.constraint.clone(),
            network,
            time_limit: self.time_limit,
        }
    }

    fn name(&self) -> String {
        let program = || {
            // The image's name without its tag.
            let image = self
                .image
                .as_deref()
                .map(|image| image.split([':', '@']).next().unwrap_or(image));
            let program = self.program().map(|(program, _)| program.as_str()).or(image)?;
            Path::new(program).file_name().map(|name| name.to_string_lossy())
        };
        let name = self.name.clone().or_else(|| program().map(Into::into));
        name.unwrap_or_else(|| "command".to_owned())
    }

    fn task(&self) -> Task {
        let task = match (self.program(), &self.image) {
            (Some((program, arguments)), None) => Task::program(self.name(), program, arguments),
            (Some((program, arguments)), Some(image)) => Task::program(self.name(), program, arguments).image(image),
            (None, image) => Task::from_image(self.name(), image.as_deref().unwrap_or_default(), &self.command),
        };
        let task = match (&self.image, &self.user) {
            (Some(_), Some(user)) => task.user(user),
            _ => task,
        };
        let task = if self.pull { task.newest_image() } else { task };
        let limits = self.resources.to_spec().limits;
        let task = limits.iter().fold(task, |task, (name, limit)| task.limit(name, limit));
        let task = task.kill_grace(KILL_GRACE);
        let task = task.label(output_labels::ATTACHED, "true");
        let terminal = std::env::var("TERM").ok().filter(|_| self.tty);
        let task = terminal.into_iter().fold(task, |task, kind| task.env("TERM", kind));
        let task = self.env.iter().fold(task, |task, (name, value)| task.env(name, value));
        let task = self
            .secret
            .iter()
            .fold(task, |task, (name, secret)| task.secret(name, secret));
        let task = self.fetch.iter().fold(task, |task, uri| task.artifact(uri));
        let attributes = self.attribute.iter();
        let task = attributes.fold(task, |task, (name, value)| {
            task.constraint(offers::Constraint::equals(name, value))
        });
        let task = self.host_ports().fold(task, |task, port| match port {
            Some(port) => task.fixed_port("", port),
            None => task.port(""),
        });
        match self.time_limit {
            Some(limit) => task.max_completion_time(limit),
            None => task,
        }
    }

    /// Returns the secret for each value of `--env` that names secrets.
    fn secret_variables(&self) -> Result<BTreeMap<String, Secret>, Failure> {
        let mut secrets = BTreeMap::new();
        for (_, value) in &self.env {
            if let Some(text) = SecretText::parse("--env", value).map_err(Failure::usage)? {
                secrets.insert(value.clone(), text.to_secret(str::to_owned));
            }
        }
        Ok(secrets)
    }

    fn options(&self, cluster: &ClusterArgs, role: &str) -> Result<Options, Failure> {
        let name = format!("run-{}", self.name());
        let framework = own_framework::framework(cluster, &name, role, self.user.as_deref())
            .gpus()
            .failover_timeout(FAILOVER_TIMEOUT);
        // The task may be smaller than the masters' minimum offer.
        let framework = framework.minimum(role, &[&self.resources.to_spec().to_text(0)]);
        Ok(Options::new(cluster.master.clone(), framework.map_err(Failure::usage)?))
    }
}

pub(super) fn host_volume(text: &str) -> Result<VolumeSpec, &'static str> {
    let (host, path, mode) = match text.split(':').collect::<Vec<_>>()[..] {
        [host, path] | [host, path, "ro"] => (host, path, Mode::Ro),
        [host, path, "rw"] => (host, path, Mode::Rw),
        _ => return Err("expected HOST_PATH:PATH[:ro|rw], such as /srv/data:data:rw"),
    };
    let (source, path) = (VolumeSource::Host(host.to_owned()), path.to_owned());
    Ok(VolumeSpec { source, path, mode })
}

/// Rejects an uploaded script whose `#!` line ends with CRLF. The kernel would report only that a file does not exist.
pub(super) fn check_uploaded_script(directory: &Path, program: &str) -> Result<(), Failure> {
    let (path, mut start) = (directory.join(program), Vec::new());
    if program.contains('/') && !program.starts_with('/') && path.is_file() {
        std::fs::File::open(&path)?.take(256).read_to_end(&mut start)?;
    }
    match start.split(|byte| *byte == b'\n').next() {
        Some([b'#', b'!', .., b'\r']) => Err(Failure::rejected(format!(
            "{} has Windows line endings (CRLF), so its interpreter would not be found; save it with LF",
            path.display()
        ))),
        _ => Ok(()),
    }
}

/// The reason that the command stopped waiting for the task.
enum Exit {
    /// The task reached a terminal state.
    TaskEnded(Box<TaskStatus>),
    /// A signal arrived before the launch, or while the remaining output was copied.
    Interrupted(i32),
}

/// Runs the command and returns its exit code.
pub(crate) async fn run(cluster: &ClusterArgs, args: &RunArgs) -> Result<ExitCode, Failure> {
    args.resources.validate()?;
    let mut problems = constraints::validate_filters(&args.constraint);
    problems.push(volumes::validate_host_only(&args.volume, &[], args.image.is_some()));
    problems.into_result().map_err(Failure::usage)?;
    #[cfg(feature = "jobs")]
    if args.detach {
        return detach::submit(cluster, args).await.map(|()| ExitCode::SUCCESS);
    }
    let container = args.container.to_options()?;
    let secret_variables = args.secret_variables()?;
    let role = own_framework::role(cluster, args.role.as_deref()).await?;
    let requirements = args.requirements(cluster, &role, container).await;
    let archive = args.upload.as_deref().map(Archive::create).transpose()?;
    if let (Some(directory), Some((program, _))) = (&args.upload, args.program()) {
        check_uploaded_script(directory, program)?;
    }
    let mut signals = Signals::new()?;
    let (events, mut received) = mpsc::unbounded_channel();
    let scheduler = RunScheduler {
        task: args.task(),
        requirements: requirements.clone(),
        volumes: task_info::host_mounts(&args.volume),
        secret_variables,
        has_input: args.interactive,
        terminal: args.tty.then(terminal::size),
        upload: archive
            .as_ref()
            .map(|archive| upload::artifact(&archive.checksum, false)),
        network: args.network(),
        launched: None,
        refused_binds: String::new(),
        refused_connections: String::new(),
        events,
    };
    let driver = Driver::new(scheduler, args.options(cluster, &role)?);
    let mut run = Run::new(cluster, args, requirements, archive, driver.sender());
    let mut driver_task = tokio::spawn(driver.run());
    let ended = loop {
        tokio::select! {
            // Handle the scheduler's last events before its exit.
            biased;
            Some(event) = received.recv() => match event {
                Event::Subscribed(id) => run.pending.subscribed(id),
                Event::Launched(location) => run.location = Some(location),
                Event::Starting => if let Err(failure) = run.send_upload() {
                    break Err(failure);
                },
                Event::Running(container) => if let Err(failure) = run.follow(container, args.interactive || args.tty).await {
                    break Err(failure);
                },
                Event::Notice(text) => warn(text),
                Event::Ended(status) => break Ok(Exit::TaskEnded(status)),
            },
            ended = &mut driver_task => return Err(scheduler_failure(ended)),
            signal = signals.next() => if run.interrupted() {
                break Ok(Exit::Interrupted(signal));
            },
            Some(copied) = run.streams.join_next() => {
                let copied = flatten_join_result(copied);
                if copied.is_err() {
                    run.control(TaskControl::Kill);
                }
                run.outcome.add(copied);
            }
            Some(Ok(Err(failure))) = run.input.join_next() => {
                run.outcome.input_failure = Some(failure);
                run.control(TaskControl::Kill);
            }
            Some(Ok(Err(error))) = run.transfers.join_next() => match error {
                // The agent repeats its request, and fails the task after a timeout.
                UploadError::Unavailable(_) => warn(error),
                error => break Err(Failure::failed(error)),
            },
            failure = run.pending.explain(), if run.location.is_none() => break Err(failure),
        }
    };
    let ended = match ended {
        Ok(Exit::TaskEnded(status)) => tokio::select! {
            drained = run.drain(&status) => drained.map(|()| Exit::TaskEnded(status)),
            signal = signals.next() => Ok(Exit::Interrupted(signal)),
        },
        other => other,
    };
    // `process::exit` below runs no destructors.
    run.raw_terminal = None;
    run.control(TaskControl::Teardown);
    // If the teardown is lost, the failover timeout removes the framework.
    let _ = tokio::time::timeout(TEARDOWN_TIMEOUT, driver_task).await;
    match ended? {
        Exit::TaskEnded(status) => run.outcome.exit_code(&status).map(ExitCode::from),
        // The runtime would wait for a write that a slow reader blocks.
        Exit::Interrupted(signal) => std::process::exit(128 + signal),
    }
}

fn flatten_join_result(
    result: Result<Result<CopyResult, WriteError>, tokio::task::JoinError>,
) -> Result<CopyResult, WriteError> {
    result.unwrap_or_else(|error| Err(WriteError::Failed(Failure::failed(error))))
}

/// State of one `proffer run`.
struct Run<'a> {
    args: &'a RunArgs,
    masters: Masters,
    controls: Sender<TaskControl>,
    pending: PendingReporter<'a>,
    /// Where the task was launched.
    location: Option<TaskLocation>,
    archive: Option<Archive>,
    /// The Tokio task that sends the archive.
    transfers: JoinSet<Result<(), UploadError>>,
    raw_terminal: Option<RawTerminal>,
    is_following: bool,
    /// The tasks that copy stdout and stderr.
    streams: JoinSet<Result<CopyResult, WriteError>>,
    /// The Tokio task that forwards standard input.
    input: JoinSet<Result<(), Failure>>,
    has_ended: watch::Sender<bool>,
    outcome: Outcome,
}

impl<'a> Run<'a> {
    fn new(
        cluster: &'a ClusterArgs,
        args: &'a RunArgs,
        requirements: Requirements,
        archive: Option<Archive>,
        controls: Sender<TaskControl>,
    ) -> Self {
        Run {
            args,
            masters: cluster.master.clone(),
            controls,
            pending: PendingReporter::new(cluster, requirements),
            location: None,
            archive,
            transfers: JoinSet::new(),
            raw_terminal: None,
            is_following: false,
            streams: JoinSet::new(),
            input: JoinSet::new(),
            has_ended: watch::Sender::new(false),
            outcome: Outcome::default(),
        }
    }

    fn control(&self, control: TaskControl) {
        // The scheduler may have exited already.
        let _ = self.controls.send(control);
    }

    /// Starts sending the archive, unless a transfer is in progress.
    fn send_upload(&mut self) -> Result<(), Failure> {
        let (Some(archive), Some(at), true) = (&self.archive, &self.location, self.transfers.is_empty()) else {
            return Ok(());
        };
        let token = self.args.token_file.as_deref().map(session::read_token).transpose()?;
        let destination = Destination::new(&self.masters, &at.address, &at.agent_id, &at.framework_id, &at.task_id);
        let (destination, path) = (destination.token(token), archive.path());
        self.transfers.spawn(async move { destination.send(&path).await });
        Ok(())
    }

    /// Starts copying the task's output and, with `attaches`, forwarding its input and the terminal's size.
    async fn follow(&mut self, container: ContainerId, attaches: bool) -> Result<(), Failure> {
        let Some(location) = self.location.as_ref().filter(|_| !self.is_following) else {
            return Ok(());
        };
        let executor = location.task_id.value.as_str().into();
        let tokens =
            AgentTokens::new(&self.masters, location.agent_id.clone()).within(&location.framework_id, &executor);
        let token = match (&self.args.token_file, attaches) {
            (Some(path), _) => Some(session::read_token(path)?),
            (None, true) if !session::has_scoped_token(&tokens).await? => {
                Some(session::read_token_of_agent(&location.address).await?)
            }
            (None, _) => None,
        };
        let address = location.address.clone();
        let endpoint = AgentEndpoint { address, tokens, token };
        let RunArgs { interactive, tty, .. } = *self.args;
        if attaches && interactive && tty {
            self.raw_terminal = Some(RawTerminal::new()?);
        }
        // A terminal has one output stream.
        for stream in [Stream::Stdout].into_iter().chain((!tty).then_some(Stream::Stderr)) {
            let source = OutputStream::new(
                location,
                &container,
                stream,
                endpoint.clone(),
                self.has_ended.subscribe(),
            );
            self.streams.spawn(source.copy());
        }
        if attaches {
            self.input.spawn(input::forward(endpoint, container, interactive, tty));
        }
        self.is_following = true;
        Ok(())
    }

    /// Copies the remaining output after the task has ended.
    async fn drain(&mut self, status: &TaskStatus) -> Result<(), Failure> {
        self.has_ended.send_replace(true);
        // Reconciliation can report the end of a task that was never seen running.
        let has_output = output_labels::count(status, output_labels::BYTES).is_some_and(|bytes| bytes > 0);
        if has_output || self.args.tty && status.exit_status.is_some() {
            let container = status
                .container_status
                .as_ref()
                .and_then(|status| status.container_id.clone());
            self.follow(container.unwrap_or_default(), false).await?;
        }
        while let Some(copied) = self.streams.join_next().await {
            self.outcome.add(flatten_join_result(copied));
        }
        Ok(())
    }

    /// Handles a signal: the first stops the task, the second kills it. Returns true if no task was launched yet.
    fn interrupted(&mut self) -> bool {
        if self.location.is_none() {
            return true;
        }
        match std::mem::replace(&mut self.outcome.is_interrupted, true) {
            false => {
                self.control(TaskControl::Stop);
                warn("stopping the command; interrupt again to kill it");
            }
            true => self.control(TaskControl::Kill),
        }
        false
    }
}

/// Converts an unexpected exit of the scheduler to a failure.
fn scheduler_failure(ended: Result<Result<RunScheduler, RunError>, tokio::task::JoinError>) -> Failure {
    match ended {
        Ok(Err(error)) if error.is_removed() => {
            Failure::failed("the masters removed this command's framework and killed its task")
        }
        Ok(Err(error)) => Failure::rejected(error),
        _ => Failure::failed("this command's scheduler stopped unexpectedly"),
    }
}
