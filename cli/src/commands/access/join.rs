//! `proffer access join`: issues a join token for agents or a master.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proffer_identity::join::{AGENT_TOKEN_TTL, MASTER_TOKEN_TTL, agent_line, master_line};
use proffer_identity::{Authority, JoinToken, KEY_FILE, Kind, administrators};
use proffer_sdk::Masters;
use proffer_settings::OrNever;
use proffer_units::{format_timestamp, unix_time};
use serde::Serialize;

use crate::commands::OutputArgs;
use crate::credentials::DEFAULT_MASTER;
use crate::exit::{Failure, FailureKind};
use crate::output::{self, Format};

/// Path of the cluster key in a packaged installation.
pub(super) const KEY: &str = "/var/lib/proffer/master/cluster.key";

#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// Issue the token for a master instead of agents.
    #[arg(long)]
    masters: bool,
    /// Lifetime of the token, or `none`; by default 24 hours for agents and one hour for a master.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration_or_none)]
    ttl: Option<OrNever>,
    /// Number of machines that may join with the token; by default any number of agents, and one master.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    uses: Option<u16>,
    /// Print only the token, for a file or a secret store.
    #[arg(long)]
    token: bool,
    /// Cluster key file; by default that of the master on this machine.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Master addresses to put in the printed command, as `host:port`, separated by commas.
    #[arg(long, short = 'm', env = "PROFFER_MASTER", default_value = DEFAULT_MASTER, value_name = "ADDRESSES")]
    master: Masters,
    #[command(flatten)]
    output: OutputArgs,
}

impl JoinArgs {
    fn key(&self) -> PathBuf {
        let next_to_admin_token = || {
            // The administrator token is a symlink into the master's work directory.
            let token = administrators::find(self.master.addresses())?.canonicalize().ok()?;
            Some(token.with_file_name(KEY_FILE)).filter(|key| key.exists())
        };
        self.key
            .clone()
            .or_else(next_to_admin_token)
            .unwrap_or_else(|| KEY.into())
    }
}

/// The machine-readable output.
#[derive(Debug, Serialize)]
struct JoinRow {
    token: String,
    command: String,
    /// Expiry time, if any.
    #[serde(rename = "ends")]
    expiry: Option<String>,
    /// Number of machines that may use the token; `None` for no limit.
    uses: Option<u16>,
}

pub(super) fn run(args: &JoinArgs) -> Result<(), Failure> {
    let row = row(args, &authority(&args.key())?, SystemTime::now());
    match args.output.output {
        Format::Table if args.token => Ok(output::text(&format!("{}\n", row.token))?),
        Format::Table => Ok(output::text(&format!("{}\n", row.command))?),
        format => Ok(output::document(format, &[row])?),
    }
}

fn row(args: &JoinArgs, authority: &Authority, now: SystemTime) -> JoinRow {
    let (kind, default_ttl, uses) = match args.masters {
        true => (Kind::Master, MASTER_TOKEN_TTL, Some(1)),
        false => (Kind::Agent, AGENT_TOKEN_TTL, None),
    };
    let expiry = args
        .ttl
        .unwrap_or(Some(default_ttl))
        .and_then(|ttl| now.checked_add(ttl));
    let token = JoinToken::new(kind, expiry, args.uses.or(uses));
    let text = token.sign(authority).to_string();
    let masters = args.master.to_string();
    JoinRow {
        command: match args.masters {
            true => master_line(&text, &masters),
            false => agent_line(&text, &masters),
        },
        token: text,
        expiry: token.ends.map(format_expiry),
        uses: token.uses,
    }
}

fn format_expiry(time: SystemTime) -> String {
    format_timestamp(i64::try_from(unix_time::from_system_time(time).as_secs()).unwrap_or(i64::MAX))
}

pub(crate) fn authority(path: &Path) -> Result<Authority, Failure> {
    let fail = |kind, problem: String| Failure::new(kind, format!("{}: {problem}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| {
        let hint = "the cluster key is `cluster.key` in a master's work directory, readable only by its owner; use --key \
         for another path";
        fail(FailureKind::NotFound, format!("{error}; {hint}"))
    })?;
    Authority::from_pem(&text).map_err(|error| fail(FailureKind::Failed, error.to_string()))
}
