//! Runs the schedulers of the bundled frameworks for a local cluster.

use std::net::SocketAddrV4;
use std::path::Path;
use std::time::Duration;

use proffer_files::modes;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::program::Config;
use proffer_sdk::{CREDENTIAL_VARIABLE, Masters};
use rustix::process::Signal;
use tokio::time::Instant;

use super::access;
use crate::exit::Failure;
use crate::local::{LocalProcess, ProcessSpec};

/// How long a scheduler may take to subscribe.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Polling interval while waiting for the subscription.
const INTERVAL: Duration = Duration::from_millis(10);
/// How long a scheduler may take to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The subcommands that start the schedulers, which are also their framework names.
pub(super) const NAMES: &[&str] = &[
    #[cfg(feature = "services")]
    "services",
    #[cfg(feature = "streaming")]
    "streaming",
    #[cfg(feature = "jobs")]
    "jobs",
];

/// The default role of services. The role `*` cannot have persistent volumes.
const SERVICES_ROLE: &str = "services";

/// The settings of the schedulers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SchedulerOptions<'a> {
    /// The schedulers to start, out of [`NAMES`].
    pub(crate) names: &'a [&'static str],
    /// The `proffer` executable. The Unix user of the tasks must be able to run it.
    pub(crate) program: &'a Path,
    pub(crate) directory: &'a Path,
    /// The default user of tasks; `None` if they may run as root.
    pub(crate) user: Option<&'a str>,
    /// The address of the DNS server of services, if there is one.
    pub(crate) dns: Option<SocketAddrV4>,
    /// If true, the snapshot store is private, and only this Unix user may use the API routes that need no credential.
    pub(crate) is_rootless: bool,
}

/// The running schedulers; they are killed when this is dropped.
pub(crate) struct Schedulers(Vec<Scheduler>);

struct Scheduler {
    name: &'static str,
    process: LocalProcess,
    address: String,
    has_exited: bool,
}

impl Schedulers {
    /// Starts the schedulers and waits until they have subscribed.
    pub(crate) async fn start(masters: &Masters, options: SchedulerOptions<'_>) -> Result<Self, Failure> {
        let (directory, user, is_rootless) = (options.directory, options.user, options.is_rootless);
        let mut started = Vec::new();
        let tokens = access::tokens(masters, options.names, user).await?;
        for (name, token) in options.names.iter().copied().zip(tokens) {
            let mut args = vec![name.to_owned(), format!("--master={masters}")];
            args.extend(user.map(|user| format!("--user={user}")));
            if name == "services" {
                args.push(format!("--role={SERVICES_ROLE}"));
                args.extend(options.dns.map(|dns| format!("--dns={dns}")));
            }
            if name == "streaming" && is_rootless {
                let store = std::path::absolute(directory.join("streams"))?;
                modes::create_directory(&store, modes::PRIVATE_DIRECTORY)?;
                args.push(format!("--store={}", store.display()));
            }
            if name == "jobs" {
                args.push(format!("--work-dir={}", directory.join(name).display()));
            }
            let spec = ProcessSpec {
                name: name.to_owned(),
                program: options.program.to_owned(),
                args,
                environment: vec![
                    (CREDENTIAL_VARIABLE.to_owned(), token),
                    (Config::OWN_USER_ONLY_VARIABLE.to_owned(), is_rootless.to_string()),
                ],
                directory: directory.join(name),
            };
            let own_process_group = true;
            started.push((name, LocalProcess::start_with_process_group(spec, own_process_group)?));
        }
        let mut schedulers = Vec::new();
        for (name, mut process) in started {
            let address = process.address(READY_TIMEOUT).await?;
            schedulers.push(Scheduler {
                name,
                process,
                address,
                has_exited: false,
            });
        }
        let mut schedulers = Schedulers(schedulers);
        schedulers.wait_until_subscribed(masters).await?;
        Ok(schedulers)
    }

    async fn wait_until_subscribed(&mut self, masters: &Masters) -> Result<(), Failure> {
        let mut operator = OperatorClient::new(masters.clone());
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let frameworks = operator.get_frameworks().await.map(|response| response.frameworks);
            let frameworks = frameworks.unwrap_or_default();
            let is_connected = |name: &str| {
                let mut named = frameworks.iter();
                named.any(|framework| framework.framework_info.name == name && framework.connected)
            };
            let Some(missing) = self.0.iter_mut().find(|scheduler| !is_connected(scheduler.name)) else {
                return Ok(());
            };
            if Instant::now() > deadline || !missing.process.is_running() {
                let text = format!(
                    "the `{}` scheduler did not subscribe; the end of its log:\n{}",
                    missing.name,
                    missing.process.log_tail()
                );
                return Err(Failure::failed(text));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns each scheduler's name and control address.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|scheduler| (scheduler.name, &*scheduler.address))
    }

    /// Reports schedulers that have exited. The cluster keeps running without them.
    pub(super) fn check(&mut self) {
        for scheduler in &mut self.0 {
            if !scheduler.has_exited && !scheduler.process.is_running() {
                scheduler.has_exited = true;
                eprintln!(
                    "the `{}` scheduler exited; its log is {}",
                    scheduler.name,
                    scheduler.process.log_file().display()
                );
            }
        }
    }

    /// Stops the schedulers. Their tasks keep running.
    pub(crate) async fn stop(mut self) {
        for scheduler in &mut self.0 {
            scheduler.process.signal(Signal::TERM);
        }
        for scheduler in &mut self.0 {
            scheduler.process.wait(STOP_TIMEOUT).await;
        }
    }
}
