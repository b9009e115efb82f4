//! `proffer pool`: a framework that starts and stops workers for another program.

use std::io::IsTerminal as _;
use std::time::Duration;

use proffer_pool::{Config, Error};

use super::exec::Signals;
use super::{ClusterArgs, own_framework};
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct PoolArgs {
    /// Name of the framework, and prefix of its tasks.
    #[arg(long)]
    name: String,
    /// Role whose resources are used; by default your only role, or else `*`.
    #[arg(long)]
    role: Option<String>,
    /// Unix user of the workers; by default the image's user, else the first user that your token allows. Without an
    /// image or a token: your own user, or `nobody` if you are root.
    #[arg(long, short)]
    user: Option<String>,
    /// Use revocable resources when no regular ones are offered. Workers on them can be preempted.
    #[arg(long)]
    revocable: bool,
    /// Keep the workers running for this long after the pool has exited, such as 10m. The next pool with this flag and
    /// the same name and role takes them over.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration)]
    recover: Option<Duration>,
    /// Time that a worker gets to leave an agent that is drained or due for maintenance.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = proffer_settings::duration)]
    drain_timeout: Duration,
    /// Let the masters preempt workers while this role is above its fair share and another role waits.
    #[arg(long)]
    elastic: bool,
    /// Time that an elastic worker gets to leave.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = proffer_settings::duration)]
    elastic_notice: Duration,
    /// Spread workers across agents. By default they are packed, which leaves whole agents free for large tasks.
    #[arg(long)]
    spread: bool,
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &PoolArgs) -> Result<(), Failure> {
    proffer_sdk::program::start_logging("warn");
    let role = own_framework::role(cluster, args.role.as_deref()).await;
    let role = role.inspect_err(proffer_pool::report_fatal)?;
    let config = Config {
        masters: cluster.master.clone(),
        timeout: Duration::from_secs(cluster.timeout),
        framework: own_framework::framework(cluster, &args.name, &role, args.user.as_deref()),
        user: args.user.clone(),
        revocable: args.revocable,
        recover: args.recover,
        drain_timeout: args.drain_timeout,
        elastic: args.elastic,
        elastic_notice: args.elastic_notice,
        spread: args.spread,
    };
    let interrupt = shutdown_signal(Signals::new()?);
    proffer_pool::run(config, interrupt).await.map_err(|error| match error {
        Error::Masters(error) => cluster.failure(error),
        Error::Rejected(_) => Failure::rejected(error),
        Error::ExitTimeout => Failure::unreachable(error),
        Error::Replaced | Error::Removed | Error::Overflow => Failure::failed(error),
    })
}

/// Waits for a signal that is meant for the pool. The program that started the pool shares its process group, so both
/// get the same signals. That program still needs the pool during its own shutdown. So without a terminal, this
/// function ignores all signals until the second SIGTERM.
async fn shutdown_signal(mut signals: Signals) {
    if std::io::stdin().is_terminal() {
        signals.next().await;
        return;
    }
    for _ in 0..2 {
        while signals.next().await != Signals::TERMINATE {}
    }
}
