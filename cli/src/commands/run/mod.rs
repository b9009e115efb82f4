//! `proffer run`: runs one command as a task of the cluster.
//!
//! It is a framework with one task. It subscribes, takes the first offer that fits, and copies the task's output while
//! it runs. Then it removes the framework and ends as the command did. If this process dies, the masters remove the
//! framework, and the task with it.

mod constraints;
mod input;
mod launch;
mod network;
mod outcome;
mod output;
mod waiting;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use proffer_agent::spec::output_labels;
use proffer_proto::access::Right;
use proffer_proto::roles;
use proffer_proto::v1::{ContainerId, TaskStatus};
use proffer_sdk::offers::Constraint;
use proffer_sdk::operator::Passes;
use proffer_sdk::{Driver, Framework, Masters, Options, RunError, Sender, Task, wishes};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::exec::{Asked, variable};
use super::session::stdio::{Stream, WriteError, warn};
use super::{ClusterArgs, session};
use crate::exit::{Failure, FailureKind};
use constraints::{Constraints, has_network};
use launch::{Event, Launcher, Place, Wish};
use network::{Network, Published};
use outcome::Outcome;
use output::{Access, Copied, Source};
use waiting::Waiting;

/// How long the task outlives this process, which may have lost its master for a moment.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the command may take to end when this process has died. Together with the time above it is less than ten seconds.
const KILL_GRACE: Duration = Duration::from_secs(3);
/// How long the masters may take to answer at the end.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(5);

/// The user for whom root runs commands, as agents refuse tasks of root.
const UNPRIVILEGED_USER: &str = "nobody";

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// CPUs for the command.
    #[arg(long, default_value_t = 1.0, value_name = "NUMBER", value_parser = cpus)]
    cpus: f64,
    /// Memory for the command, such as 256MiB or 2GiB; a plain number is in MiB.
    #[arg(long, default_value = "256MiB", value_name = "SIZE", value_parser = mebibytes)]
    mem: f64,
    /// Name of the task; by default that of the program.
    #[arg(long)]
    name: Option<String>,
    /// Image to run from, such as `nginx:1.27`, in place of the agent's files. Without a command it runs its own.
    #[arg(long, value_name = "NAME")]
    image: Option<String>,
    /// Pass the words after `--` to the image's entry point, in place of the image's own arguments. Implied if the first begins with `-`.
    #[arg(long = "args", requires = "image")]
    as_arguments: bool,
    /// Ask the registry whether the image has changed, even if the agent has it.
    #[arg(long, requires = "image")]
    pull: bool,
    /// User that runs the command on the agent; by default your own, or `nobody` if you are root, or the one that the image names.
    #[arg(long, short)]
    user: Option<String>,
    /// Environment variable for the command; can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// Environment variable with a secret that `proffer secret put` has stored; can be repeated.
    #[arg(long, value_name = "NAME=ROLE/SECRET", value_parser = variable)]
    secret: Vec<(String, String)>,
    /// File to fetch into the working directory first, as a URL or a path on the agent; can be repeated.
    #[arg(long, value_name = "URI")]
    fetch: Vec<String>,
    /// Run only on agents with this attribute; can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    attribute: Vec<(String, String)>,
    /// Network of the command: `default` for an address of its own, one of a CNI plugin, or `host`. The default is `host`, but
    /// `default` for the entry point of an image that exposes a port.
    #[arg(long, value_name = "NAME")]
    network: Option<String>,
    /// Port at which the command listens in a network of its own, and which the host has too; can be repeated.
    #[arg(long, short, value_name = "[HOST_PORT:]PORT[/udp]", value_parser = network::published)]
    publish: Vec<Published>,
    /// Role whose resources are used; by default your only role, or else `*`.
    #[arg(long)]
    role: Option<String>,
    /// End the command if it runs longer, such as 90s or 2h.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration)]
    time_limit: Option<Duration>,
    /// Forward standard input to the command; without this flag it is empty. Needs a credential, or the token of the agent, as `proffer exec`
    /// does.
    #[arg(long, short)]
    interactive: bool,
    /// File with the token of the agent; by default the agent's own file, which root can read on its machine.
    #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Program and its arguments. No shell is involved: for pipes and variables use `sh -c '...'`.
    #[arg(last = true, required_unless_present = "image", value_name = "COMMAND")]
    command: Vec<String>,
}

fn cpus(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|cpus: &f64| cpus.is_finite() && *cpus > 0.0);
    number.ok_or_else(|| "expected a number above 0, such as 0.5".into())
}

/// Reads a size in MiB.
fn mebibytes(text: &str) -> Result<f64, String> {
    let size = match text.parse::<f64>() {
        Ok(size) => size,
        Err(_) => proffer_settings::bytes(text)? as f64 / f64::from(1 << 20),
    };
    let is_size = size.is_finite() && size > 0.0;
    is_size
        .then_some(size)
        .ok_or_else(|| "expected a size such as 256MiB or 2GiB".into())
}

impl RunArgs {
    /// The program and its arguments; none if the image's own command runs.
    fn program(&self) -> Option<(&String, &[String])> {
        let is_argument = |word: &str| self.as_arguments || self.image.is_some() && word.starts_with('-');
        self.command.split_first().filter(|(first, _)| !is_argument(first))
    }

    fn network(&self) -> Network {
        Network {
            name: self.network.clone(),
            published: self.publish.clone(),
            prefers_default: self.program().is_none(),
        }
    }

    /// A network that no agent lists is no constraint: an agent may have got it a moment ago, and otherwise reports why it lacks it.
    async fn constraints(&self, cluster: &ClusterArgs) -> Constraints {
        let mut network = self.network().required().map(str::to_owned);
        if let Some(name) = &network
            && let Ok(known) = cluster.operator().get_agents().await
            && !known.agents.is_empty()
            && !known
                .agents
                .iter()
                .any(|agent| has_network(&agent.agent_info.attributes, name))
        {
            network = None;
        }
        Constraints {
            attributes: self.attribute.clone(),
            network,
            host_ports: self.publish.iter().filter_map(|published| published.host).collect(),
        }
    }

    fn name(&self) -> String {
        let program = || {
            // Of an image without its tag.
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
            (None, image) => Task::of_image(self.name(), image.as_deref().unwrap_or_default(), &self.command),
        };
        let task = match (&self.image, &self.user) {
            (Some(_), Some(user)) => task.user(user),
            _ => task,
        };
        let task = if self.pull { task.newest_image() } else { task };
        let task = task.cpus(self.cpus).mem(self.mem).kill_grace(KILL_GRACE);
        let task = task.label(output_labels::ATTACHED, "true");
        let task = self.env.iter().fold(task, |task, (name, value)| task.env(name, value));
        let task = self
            .secret
            .iter()
            .fold(task, |task, (name, secret)| task.secret(name, secret));
        let task = self.fetch.iter().fold(task, |task, uri| task.artifact(uri));
        let attributes = self.attribute.iter();
        let task = attributes.fold(task, |task, (name, value)| {
            task.constraint(Constraint::equals(name, value))
        });
        let task = self.publish.iter().fold(task, |task, published| match published.host {
            Some(port) => task.fixed_port("", port),
            None => task.port(""),
        });
        match self.time_limit {
            Some(limit) => task.max_completion_time(limit),
            None => task,
        }
    }

    async fn role(&self, cluster: &ClusterArgs) -> Result<String, Failure> {
        if let Some(role) = &self.role {
            return Ok(role.clone());
        }
        if !matches!(cluster.master.credential(), Ok(Some(_))) {
            return Ok(roles::ANY.to_owned());
        }
        let me = cluster.whoami().await?;
        let granted: Vec<&str> = me.grants.roles(Right::Run).collect();
        if granted.len() > 1 && !me.grants.may(Right::Run, roles::ANY) {
            let text = format!(
                "{} has the roles {}; choose one with --role",
                me.name(),
                granted.join(", ")
            );
            return Err(Failure::new(FailureKind::Usage, text));
        }
        Ok(me.grants.only_role().unwrap_or(roles::ANY).to_owned())
    }

    fn options(&self, cluster: &ClusterArgs, role: &str) -> Result<Options, Failure> {
        let mut framework = Framework::new(format!("run-{}", self.name()))
            .role(role)
            .failover_timeout(FAILOVER_TIMEOUT);
        let is_root = rustix::process::geteuid().is_root();
        let is_known = matches!(cluster.master.credential(), Ok(Some(_)));
        let default = match (is_known, is_root) {
            // The master fills in the Unix user of the credential.
            (true, _) => Some(""),
            (false, true) => Some(UNPRIVILEGED_USER),
            (false, false) => None,
        };
        let user = self.user.as_deref().or(default);
        if let Some(user) = user {
            framework = framework.user(user);
        }
        // So that the master itself knows what is too small, and can say so.
        let needed = format!("cpus:{};mem:{}", self.cpus, self.mem);
        let framework = framework.minimum(role, &[&needed]);
        let framework = framework.map_err(|rejection| Failure::new(FailureKind::Usage, rejection))?;
        let options = Options::new(cluster.master.clone(), framework);
        if self.attribute.is_empty() {
            return Ok(options);
        }
        let wanted = self.attribute.iter();
        let wanted = wanted.map(|(name, value)| wishes::Attribute::named(name).equals(value));
        let wanted: Vec<_> = wanted.collect();
        Ok(options.offer_constraints(wishes::constraints([(role.to_owned(), [wanted])])))
    }
}

/// Why the command is not waited for any more.
enum End {
    /// It has ended, or never ran.
    Told(Box<TaskStatus>),
    /// Somebody interrupted this process before the launch, or while the last output was copied.
    Interrupted(i32),
}

/// Runs the command and gives its exit code.
pub(crate) async fn run(cluster: &ClusterArgs, args: &RunArgs) -> Result<ExitCode, Failure> {
    let role = args.role(cluster).await?;
    let constraints = args.constraints(cluster).await;
    let mut asked = Asked::new()?;
    let (events, mut heard) = mpsc::unbounded_channel();
    let driver = Driver::new(
        Launcher::new(
            args.task(),
            args.interactive,
            args.network(),
            constraints.network.clone(),
            events,
        ),
        args.options(cluster, &role)?,
    );
    let mut run = Run::new(cluster, args, constraints, driver.sender());
    let mut driving = tokio::spawn(driver.run());
    let ended = loop {
        tokio::select! {
            // What the framework said last comes before its end.
            biased;
            Some(event) = heard.recv() => match event {
                Event::Subscribed(id) => run.waiting.subscribed(id),
                Event::Launched(place) => run.place = Some(place),
                Event::Running(container) => if let Err(failure) = run.follow(container, args.interactive).await {
                    break Err(failure);
                },
                Event::Told(text) => warn(text),
                Event::Ended(status) => break Ok(End::Told(status)),
            },
            ended = &mut driving => return Err(lost(ended)),
            signal = asked.next() => if run.interrupted() {
                break Ok(End::Interrupted(signal));
            },
            Some(copied) = run.streams.join_next() => {
                let copied = joined(copied);
                if copied.is_err() {
                    run.wish(Wish::Kill);
                }
                run.outcome.add(copied);
            }
            Some(Ok(Err(failure))) = run.input.join_next() => {
                run.outcome.input_failure = Some(failure);
                run.wish(Wish::Kill);
            }
            failure = run.waiting.explain(), if run.place.is_none() => break Err(failure),
        }
    };
    let ended = match ended {
        Ok(End::Told(status)) => tokio::select! {
            drained = run.drain(&status) => drained.map(|()| End::Told(status)),
            signal = asked.next() => Ok(End::Interrupted(signal)),
        },
        other => other,
    };
    run.wish(Wish::Leave);
    // The masters remove the framework by themselves if this does not reach them.
    let _ = tokio::time::timeout(FAREWELL_TIMEOUT, driving).await;
    match ended? {
        End::Told(status) => run.outcome.exit_code(&status).map(ExitCode::from),
        // The runtime would wait for a write that a slow reader blocks.
        End::Interrupted(signal) => std::process::exit(128 + signal),
    }
}

fn joined(result: Result<Result<Copied, WriteError>, tokio::task::JoinError>) -> Result<Copied, WriteError> {
    result.unwrap_or_else(|error| Err(WriteError::Failed(Failure::new(FailureKind::Failed, error))))
}

/// What this process knows of its task.
struct Run<'a> {
    args: &'a RunArgs,
    masters: Masters,
    wishes: Sender<Wish>,
    waiting: Waiting<'a>,
    /// Where the task was launched.
    place: Option<Place>,
    is_following: bool,
    /// The copies of its output streams.
    streams: JoinSet<Result<Copied, WriteError>>,
    /// The forwarding of standard input.
    input: JoinSet<Result<(), Failure>>,
    has_ended: watch::Sender<bool>,
    outcome: Outcome,
}

impl<'a> Run<'a> {
    fn new(cluster: &'a ClusterArgs, args: &'a RunArgs, constraints: Constraints, wishes: Sender<Wish>) -> Self {
        Run {
            args,
            masters: cluster.master.clone(),
            wishes,
            waiting: Waiting::new(cluster, constraints),
            place: None,
            is_following: false,
            streams: JoinSet::new(),
            input: JoinSet::new(),
            has_ended: watch::Sender::new(false),
            outcome: Outcome::default(),
        }
    }

    fn wish(&self, wish: Wish) {
        // A framework that has ended wants nothing more.
        let _ = self.wishes.send(wish);
    }

    /// Copies the output of the task, and feeds it, from now on.
    async fn follow(&mut self, container: ContainerId, has_input: bool) -> Result<(), Failure> {
        let Some(place) = self.place.as_ref().filter(|_| !self.is_following) else {
            return Ok(());
        };
        let executor = place.task_id.value.as_str().into();
        let passes = Passes::new(&self.masters, place.agent_id.clone()).within(&place.framework_id, &executor);
        let token = match (&self.args.token_file, has_input) {
            (Some(path), _) => Some(session::read_token(path)?),
            (None, true) if !session::has_pass(&passes).await? => Some(session::token_of(&place.address).await?),
            (None, _) => None,
        };
        let address = place.address.clone();
        let access = Access { address, passes, token };
        for stream in [Stream::Stdout, Stream::Stderr] {
            let source = Source::new(place, &container, stream, access.clone(), self.has_ended.subscribe());
            self.streams.spawn(source.copy());
        }
        if has_input {
            self.input.spawn(input::feed(access, container));
        }
        self.is_following = true;
        Ok(())
    }

    /// Copies the rest of the output of the task, which has ended.
    async fn drain(&mut self, status: &TaskStatus) -> Result<(), Failure> {
        self.has_ended.send_replace(true);
        // Reconciliation can report the end of a task that was never seen running.
        if output_labels::count(status, output_labels::BYTES).is_some_and(|bytes| bytes > 0) {
            let container = status
                .container_status
                .as_ref()
                .and_then(|status| status.container_id.clone());
            self.follow(container.unwrap_or_default(), false).await?;
        }
        while let Some(copied) = self.streams.join_next().await {
            self.outcome.add(joined(copied));
        }
        Ok(())
    }

    /// Passes an interruption on; true where there is nothing to pass it on to.
    fn interrupted(&mut self) -> bool {
        if self.place.is_none() {
            return true;
        }
        match std::mem::replace(&mut self.outcome.is_interrupted, true) {
            false => {
                self.wish(Wish::End);
                warn("asked the command to end; interrupt again to kill it");
            }
            true => self.wish(Wish::Kill),
        }
        false
    }
}

/// The framework ended by itself.
fn lost(ended: Result<Result<Launcher, RunError>, tokio::task::JoinError>) -> Failure {
    match ended {
        Ok(Err(error)) if error.is_removed() => Failure::new(
            FailureKind::Failed,
            "the masters removed the framework of this command, and the command with it",
        ),
        Ok(Err(error)) => Failure::new(FailureKind::Rejected, error),
        _ => Failure::new(FailureKind::Failed, "the framework of this command has ended"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_and_without_units() {
        for (text, expected) in [
            ("256MiB", 256.0),
            ("2GiB", 2048.0),
            ("512KiB", 0.5),
            ("64", 64.0),
            ("1.5GiB", 1536.0),
        ] {
            assert_eq!(mebibytes(text), Ok(expected), "{text}");
        }
        for bad in ["", "MiB", "-1", "0", "1 quart", "1G", "inf"] {
            assert!(mebibytes(bad).is_err(), "{bad}");
        }
    }
}
