//! `proffer access add`.

use std::time::Duration;

use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::permissions::DEFAULT_USER;
use proffer_settings::OrNever;

use super::{ALL, AccessArgs, grants};
use crate::exit::Failure;
use crate::output;

/// The default lifetime of a token that runs nothing and scrapes no metrics. For the others an expiry would be an outage.
const DEFAULT_TTL: Duration = Duration::from_secs(365 * 24 * 60 * 60);

#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// Name of the person or program.
    name: String,
    /// Roles for which it gets `run`, `read` and `exec`, separated by commas; `all` for every role.
    #[arg(long = "role", value_name = "ROLE,...", value_delimiter = ',')]
    roles: Vec<String>,
    /// Add a shared scheduler: it gets only `run`, by default for every role and every Unix user but root.
    #[arg(long)]
    scheduler: bool,
    /// Unix users as which its tasks may run, the default first; `nobody` if there is none.
    #[arg(long = "user", value_name = "USER,...", value_delimiter = ',')]
    users: Vec<String>,
    /// Namespaces in which its frameworks keep state; by default those of the bundled schedulers of its name.
    #[arg(long = "namespace", value_name = "NAME,...", value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Right with the roles that it is for, such as `read=web,db` or `operate`. Repeat the flag for more.
    ///
    /// Without any right the principal may list everything.
    #[arg(long = "grant", value_name = "RIGHT=ROLE,...", value_parser = grants::grant)]
    grants: Vec<Grant>,
    /// Lifetime of the token, or `none`. The default is a year, but `none` with --role, --scheduler or the right `metrics`.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration_or_none)]
    ttl: Option<OrNever>,
}

impl AddArgs {
    fn runs_workloads(&self) -> bool {
        self.scheduler || !self.roles.is_empty()
    }

    fn grants(&self) -> Grants {
        let or = |given: &[String], default: &[&str]| match given {
            [] => default.iter().map(|name| (*name).to_owned()).collect(),
            given => given.to_vec(),
        };
        let (implied, users): (&[Right], &[&str]) = match self.scheduler {
            true => (&[Right::Run], &[DEFAULT_USER, ALL]),
            // Not `manage`, which would let a team raise its own quota.
            false if self.runs_workloads() => (&[Right::Read, Right::Exec, Right::Run], &[]),
            false if self.grants.is_empty() => (&[Right::List], &[]),
            false => (&[], &[]),
        };
        let implied = implied.iter().map(|right| Grant {
            right: (*right).into(),
            roles: or(&self.roles, &[ALL]),
        });
        let mut namespaces = self.namespaces.clone();
        if namespaces.is_empty() && self.runs_workloads() {
            namespaces = ["services/", "streaming/"]
                .map(|of| proffer_sdk::program::namespace(of, &self.name))
                .into();
        }
        Grants {
            rights: self.grants.iter().cloned().chain(implied).collect(),
            users: or(&self.users, users),
            namespaces,
        }
    }
}

pub(super) async fn run(access: &AccessArgs, args: &AddArgs) -> Result<(), Failure> {
    let scrapes = args.grants.iter().any(|grant| grant.right() == Right::Metrics);
    let valid = args
        .ttl
        .unwrap_or((!args.runs_workloads() && !scrapes).then_some(DEFAULT_TTL));
    let grants = args.grants();
    let added = access.client().add(&args.name, grants.clone(), valid).await;
    let token = added.map_err(|error| access.cluster.failure(error))?;
    hand_out(&args.name, &token)?;
    eprintln!("{} may: {}", args.name, grants::show(&grants));
    Ok(())
}

/// The token alone goes to standard output, so that it can go into a file or another program.
pub(super) fn hand_out(name: &str, token: &str) -> Result<(), Failure> {
    output::text(&format!("{token}\n"))?;
    eprintln!(
        "This is the only time that the token of {name} is shown. People give it to `proffer login`, programs have it in PROFFER_CREDENTIAL."
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn flags_imply_permissions() {
        for (line, rights, users) in [
            ("add anna --role web", "read=web exec=web run=web", ""),
            ("add anna --grant run=web --user www-data", "run=web", "www-data"),
            ("add viewer", "list=all", ""),
            ("add services --scheduler", "run=all", "nobody,all"),
            ("add services --scheduler --role web --user daemon", "run=web", "daemon"),
        ] {
            let matches = AddArgs::augment_args(clap::Command::new("add")).get_matches_from(line.split(' '));
            let granted = AddArgs::from_arg_matches(&matches).unwrap().grants();
            assert_eq!(grants::show(&granted), rights, "{line}");
            assert_eq!(granted.users.join(","), users, "{line}");
        }
    }
}
