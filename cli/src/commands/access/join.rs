//! `proffer access join`.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proffer_identity::{Authority, JoinToken, Kind, administrators};
use proffer_master::access::keys;
use proffer_master::access::welcome::{AGENTS_JOIN_WITHIN, MASTER_JOINS_WITHIN, agent_line, master_line};
use proffer_sdk::Masters;
use proffer_settings::OrNever;
use proffer_units::{format_timestamp, unix_time};
use serde::Serialize;

use crate::commands::{DEFAULT_MASTER, OutputArgs};
use crate::exit::{Failure, FailureKind};
use crate::output::{self, Format};

/// Where a master that was installed as a package keeps the key.
pub(super) const KEY: &str = "/var/lib/proffer/master/cluster.key";

#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// Let a master join; by default agents do.
    #[arg(long)]
    masters: bool,
    /// Time for which the token is valid, or `none` for ever; by default 24 hours for agents, and one hour for a master.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration_or_none)]
    ttl: Option<OrNever>,
    /// Number of machines that may join with the token; by default any number of agents, and one master.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    uses: Option<u16>,
    /// Print the token alone, for a file or a secret store.
    #[arg(long)]
    token: bool,
    /// File of the cluster's key; by default that of the master that runs here.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Addresses of the masters to name in the command, as `host:port`, separated by commas.
    #[arg(long, short = 'm', env = "PROFFER_MASTER", default_value = DEFAULT_MASTER, value_name = "ADDRESSES")]
    master: Masters,
    #[command(flatten)]
    output: OutputArgs,
}

impl JoinArgs {
    fn key(&self) -> PathBuf {
        let beside_token = || {
            // The link of a master leads to its work directory.
            let token = administrators::find(self.master.addresses())?.canonicalize().ok()?;
            Some(token.with_file_name(keys::FILE)).filter(|key| key.exists())
        };
        self.key.clone().or_else(beside_token).unwrap_or_else(|| KEY.into())
    }
}

/// What programs read.
#[derive(Debug, Serialize)]
struct JoinRow {
    token: String,
    command: String,
    /// When the token ends; none if it does not.
    ends: Option<String>,
    /// How many machines may use it; none for any number.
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
    let (kind, within, uses) = match args.masters {
        true => (Kind::Master, MASTER_JOINS_WITHIN, Some(1)),
        false => (Kind::Agent, AGENTS_JOIN_WITHIN, None),
    };
    let ends = args.ttl.unwrap_or(Some(within)).and_then(|ttl| now.checked_add(ttl));
    let token = JoinToken::new(kind, ends, args.uses.or(uses));
    let text = token.sign(authority).to_string();
    let masters = args.master.to_string();
    JoinRow {
        command: match args.masters {
            true => master_line(&text, &masters),
            false => agent_line(&text, &masters),
        },
        token: text,
        ends: token.ends.map(show),
        uses: token.uses,
    }
}

fn show(time: SystemTime) -> String {
    format_timestamp(i64::try_from(unix_time::from_system_time(time).as_secs()).unwrap_or(i64::MAX))
}

pub(super) fn authority(path: &Path) -> Result<Authority, Failure> {
    let fail = |kind, problem: String| Failure::new(kind, format!("{}: {problem}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| {
        let hint = "masters keep the key as `cluster.key` in their work directory, and only its owner can read it; --key names another file";
        fail(FailureKind::NotFound, format!("{error}; {hint}"))
    })?;
    Authority::from_pem(&text).map_err(|error| fail(FailureKind::Failed, error.to_string()))
}
