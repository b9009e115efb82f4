//! The flags common to all scheduler programs.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};
use tracing_subscriber::EnvFilter;

use super::{AllowPlaintext, Config};
use crate::masters::Masters;

/// The common flags. Flatten them into a program's own arguments.
///
/// Each flag also has an environment variable. For a command named `batch` or `proffer-batch`, `--role` is
/// `PROFFER_BATCH_ROLE`. `--master` is `PROFFER_MASTER` in every program. The framework's name defaults to the
/// program's name.
///
/// ```
/// use proffer_sdk::clap::{self, Parser};
/// use proffer_sdk::program;
///
/// #[derive(Parser)]
/// #[command(name = "batch")]
/// struct Args {
///     #[command(flatten)]
///     program: program::Args,
/// }
///
/// let args = Args::parse_from(["batch", "--master", "10.0.0.1,10.0.0.2", "--failover-timeout", "2h"]).program;
/// assert_eq!((args.name.as_str(), args.failover_timeout.as_secs()), ("batch", 7200));
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Args {
    /// The masters of the cluster.
    pub master: Masters,
    /// The name of the framework.
    pub name: String,
    /// The framework's role.
    pub role: String,
    /// The Unix user that tasks run as. The default is this process's user.
    pub user: Option<String>,
    /// How long tasks keep running without a scheduler.
    pub failover_timeout: Duration,
    /// The address of the control port, where the scheduler serves its HTTP API.
    pub control: SocketAddr,
    /// The clients that may send a token to the control port without TLS.
    pub allow_plaintext: Option<AllowPlaintext>,
    /// A file to write the control port's address to.
    pub address_file: Option<PathBuf>,
    /// The log filter.
    pub log_level: String,
}

impl Args {
    /// Converts the flags into a [`Config`].
    pub fn config(&self) -> Config {
        Config {
            role: self.role.clone(),
            user: self.user.clone(),
            failover_timeout: self.failover_timeout,
            control: self.control,
            allow_plaintext: self.allow_plaintext,
            ..Config::new(self.master.clone(), &self.name)
        }
    }
}

impl clap::Args for Args {
    fn augment_args(command: Command) -> Command {
        let program = command.get_name().trim_start_matches("proffer-").to_owned();
        command.args(flags(&program))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Args {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            master: value(matches, "master")?,
            name: value(matches, "name")?,
            role: value(matches, "role")?,
            user: matches.get_one("user").cloned(),
            failover_timeout: value(matches, "failover_timeout")?,
            control: value(matches, "control")?,
            allow_plaintext: matches.get_one("allow_plaintext").copied(),
            address_file: matches.get_one("address_file").cloned(),
            log_level: value(matches, "log_level")?,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the value of a flag that has a default.
fn value<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Result<T, clap::Error> {
    let missing = || {
        clap::Error::raw(
            clap::error::ErrorKind::MissingRequiredArgument,
            format!("--{id} is missing\n"),
        )
    };
    matches.get_one(id).cloned().ok_or_else(missing)
}

/// Leaks the generated names, because clap needs `'static` strings.
fn flags(program: &str) -> [Arg; 9] {
    let flag = |id: &'static str, value_name: &'static str, help: &'static str| {
        let variable = format!("PROFFER_{program}_{id}").replace('-', "_").to_uppercase();
        let flag = Arg::new(id).long(&*id.replace('_', "-").leak());
        flag.env(&*variable.leak()).value_name(value_name).help(help)
    };
    [
        flag("master", "HOST:PORT,...", "Masters of the cluster")
            .env("PROFFER_MASTER")
            .default_value("127.0.0.1:5050")
            .value_parser(|text: &str| text.parse::<Masters>()),
        flag(
            "name",
            "NAME",
            "Name of the framework. Of several schedulers with the same name one is active, and the others are \
             on standby",
        )
        .default_value(&*program.to_owned().leak()),
        flag("role", "ROLE", "Role of the framework").default_value("*"),
        flag(
            "user",
            "USER",
            "User that runs the tasks; the user of this process by default",
        ),
        flag(
            "failover_timeout",
            "DURATION",
            "How long tasks keep running without a scheduler; `none` for no limit",
        )
        .default_value("7d")
        .value_parser(proffer_parsers::duration_or_forever),
        flag(
            "control",
            "IP:PORT",
            "Address of the control port. Port 0 lets the kernel choose a port",
        )
        .default_value("127.0.0.1:0")
        .value_parser(proffer_parsers::listening_address),
        flag(
            "allow_plaintext",
            "WHO",
            "Who may send a token to the control port without TLS: `loopback` (this host) or `all`. By default \
             `loopback`, but `all` for an upgraded scheduler and while authentication is optional",
        )
        .hide_possible_values(true)
        .value_parser(value_parser!(AllowPlaintext)),
        flag(
            "address_file",
            "FILE",
            "File that receives the address of the control port once it is listening",
        )
        .value_parser(value_parser!(PathBuf)),
        flag(
            "log_level",
            "LEVEL",
            "What to log: error, warn, info, debug, trace, or directives such as `info,proffer_sdk=debug`",
        )
        .default_value("info")
        .value_parser(|text: &str| proffer_parsers::log_level(text, |text| EnvFilter::try_new(text).is_ok())),
    ]
}
