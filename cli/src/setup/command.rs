//! The arguments and the output of `proffer init` and `proffer join`.

use std::fs::{File, TryLockError};
use std::io::{self, BufRead as _, Read as _};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use proffer_errors::with_causes;
use proffer_identity::{Kind, Token};
use proffer_proto::permissions::shell_word;
use proffer_sdk::Masters;
use rustix::fs::Mode;

use super::checks::{self, Check};
use super::cluster::{self, SERVER_TOKEN_USES};
use super::goal::Goal;
use super::machine::Machine;
use super::plan::Plan;
use super::programs::{BACKUP_DIRECTORY, KEY_FILE, SETTINGS_DIRECTORY};
use super::steps::Step;
use crate::commands::access::join::authority;
use crate::exit::Failure;
use crate::output;
use crate::platform::work_directory;

/// Input limit, far above the size of any token.
const TOKEN_BYTES_MAX: u64 = 4096;

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Restore a cluster from this backup of its masters, instead of founding one.
    #[arg(long, value_name = "FILE", requires = "key")]
    restore: Option<PathBuf>,
    /// Current key of the cluster to restore.
    #[arg(long, value_name = "FILE", requires = "restore")]
    key: Option<PathBuf>,
    #[command(flatten)]
    options: SetupOptions,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// A server of the cluster, as `host` or `host:port`; separate several by commas.
    #[arg(value_name = "SERVER")]
    masters: Masters,
    /// Join token, as `proffer init` prints it; `@FILE` reads a file, and `-` standard input.
    #[arg(long, value_name = "TOKEN")]
    token: String,
    /// Also run a voting master and standby schedulers. This needs a token for servers.
    #[arg(long)]
    server: bool,
    #[command(flatten)]
    options: SetupOptions,
}

#[derive(Debug, clap::Args)]
struct SetupOptions {
    /// Name or IP address at which other machines reach this one; by default its host name.
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    advertise: Option<String>,
    /// Check the machine and print the steps, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Checks to skip, separated by commas.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    skip_check: Vec<Check>,
    /// How long to wait for each program.
    #[arg(long, value_name = "DURATION", default_value = "2min", value_parser = crate::times::parse_seconds)]
    timeout: u64,
}

pub(crate) async fn init(args: InitArgs) -> Result<(), Failure> {
    let goal = match args.restore.zip(args.key) {
        Some((backup, key)) => {
            work_directory::read_backup(&backup)?;
            let pin = authority(&key)?.pin();
            Goal::Restore { backup, key, pin }
        }
        None => Goal::Found,
    };
    set_up(&goal, &args.options).await
}

pub(crate) async fn join(args: JoinArgs) -> Result<(), Failure> {
    let token = read_token(&args.token)?;
    let problem = match token.kind {
        Kind::Agent if args.server => "this token is for agents, and cannot add a server",
        Kind::Master if !args.server => "this token is for servers, and needs --server",
        Kind::Agent | Kind::Master => {
            let masters = args.masters;
            return set_up(&Goal::Join { masters, token }, &args.options).await;
        }
        _ => "this is not a join token",
    };
    Err(Failure::rejected(format!(
        "{problem}; `proffer init` on a server prints both join commands"
    )))
}

async fn set_up(goal: &Goal, options: &SetupOptions) -> Result<(), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::unsupported(
            "this command needs root: run it with sudo. `proffer dev` starts a cluster without root",
        ));
    }
    let _lock = if options.dry_run { None } else { Some(lock()?) };
    let machine = Machine::read(options.advertise.as_deref())?;
    machine.guard(goal)?;
    let plan = Plan::new(goal, &machine)?;
    if options.dry_run {
        output::text(&describe(&plan))?;
    }
    checks::run(goal, &machine, &options.skip_check).await?;
    if options.dry_run {
        return Ok(());
    }

    // The programs read their settings as other users.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    for step in &plan.steps {
        eprintln!("{step}");
        if let Err(failure) = step.execute(&machine, Duration::from_secs(options.timeout)).await {
            let text = format!("failed to {step}: {failure}\nremove the cause, and repeat the command");
            return Err(Failure::new(failure.kind, text));
        }
    }

    let result = match goal {
        _ if !plan.manual_steps.is_empty() => describe_manual_steps(&plan),
        Goal::Join { .. } if goal.is_server() => format!("{} has joined as a server\n", machine.host),
        Goal::Join { .. } => format!("{} has joined as an agent\n", machine.host),
        Goal::Found | Goal::Restore { .. } => join_commands(&machine)?,
    };
    Ok(output::text(&result)?)
}

/// Excludes other set-ups on this machine until the file is closed.
fn lock() -> Result<File, Failure> {
    let path = "/run/proffer-setup.lock";
    let file = File::create(path).map_err(|error| Failure::failed(format!("failed to create {path}: {error}")))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Failure::failed("another `proffer init` or `proffer join` is running")),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

fn describe(plan: &Plan<'_>) -> String {
    let mut text = String::new();
    for step in &plan.steps {
        text += &format!("{step}\n");
        if let Step::Write(path, content) = step
            && path.starts_with(SETTINGS_DIRECTORY)
        {
            let settings = content.lines().filter(|line| !line.starts_with('#'));
            text.extend(settings.map(|line| format!("    {line}\n")));
        }
    }
    text + &describe_manual_steps(plan)
}

fn describe_manual_steps(plan: &Plan<'_>) -> String {
    if plan.manual_steps.is_empty() {
        return String::new();
    }
    format!(
        "systemd is not running, so the set-up is not complete. Do this as root, with a supervisor that restarts the programs:\n  {}\n",
        plan.manual_steps.join("\n  ")
    )
}

fn join_commands(machine: &Machine) -> Result<String, Failure> {
    let address = machine.master_address();
    let server = shell_word(&address);
    Ok(format!(
        "The cluster is running. Add up to {SERVER_TOKEN_USES} servers within an hour:\n  \
         proffer join {server} --server --token {}\n\
         Add agents within 24 hours:\n  \
         proffer join {server} --token {}\n\
         Keep copies of {KEY_FILE} and of the daily backups in {BACKUP_DIRECTORY} elsewhere.\n",
        cluster::server_token()?,
        cluster::agent_token()?
    ))
}

fn read_token(argument: &str) -> Result<Token, Failure> {
    let mut text = argument.to_owned();
    if argument == "-" {
        text.clear();
        io::stdin().lock().take(TOKEN_BYTES_MAX).read_line(&mut text)?;
    } else if std::path::Path::new(argument).is_file() {
        return Err(Failure::usage(format!(
            "to read the token from a file, pass --token @{argument}"
        )));
    }
    Token::from_setting(&text).map_err(|error| Failure::usage(format!("--token: {}", with_causes(&error))))
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(ip.to_string());
    }
    if text.is_empty() || !text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        return Err("expected a host name or an IP address, without a port");
    }
    Ok(text.to_owned())
}
