//! `proffer access add`: creates a principal and prints its token.

use std::time::Duration;

use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::permissions::DEFAULT_USER;
use proffer_settings::OrNever;

use super::{ALL, grants};
use crate::commands::{ClusterArgs, OrFail};
use crate::exit::Failure;
use crate::output;

/// Default lifetime of a token. Tokens that run workloads or scrape metrics do not expire by default, since that would
/// cause an outage.
const DEFAULT_TTL: Duration = Duration::from_secs(365 * 24 * 60 * 60);

#[derive(Debug, Default, clap::Args)]
pub(crate) struct AddArgs {
    /// Name of the principal: a user or a program.
    name: String,
    /// Roles for which to grant `run`, `read` and `exec`, separated by commas; `all` for every role.
    #[arg(long = "role", value_name = "ROLE,...", value_delimiter = ',')]
    roles: Vec<String>,
    /// Add a shared scheduler: it gets only `run`, by default for every role and every Unix user but root.
    #[arg(long)]
    scheduler: bool,
    /// Unix users that its tasks may run as, the default first; `nobody` if omitted.
    #[arg(long = "user", value_name = "USER,...", value_delimiter = ',')]
    users: Vec<String>,
    /// State namespaces that its frameworks may use; by default those of bundled schedulers with the principal's name.
    #[arg(long = "namespace", value_name = "NAME,...", value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Permission and its roles, such as `read=web,db` or `operate`; can be repeated.
    ///
    /// If no permission is given, the principal may list everything.
    #[arg(long = "grant", value_name = "PERMISSION=ROLE,...", value_parser = grants::grant)]
    grants: Vec<Grant>,
    /// Lifetime of the token, or `none`. The default is one year, or `none` with --role, --scheduler or the permission
    /// `metrics`.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration_or_none)]
    ttl: Option<OrNever>,
}

impl AddArgs {
    fn runs_workloads(&self) -> bool {
        self.scheduler || !self.roles.is_empty()
    }

    fn grants(&self) -> Grants {
        let or_default = |values: &[String], default: &[&str]| match values {
            [] => default.iter().map(|name| (*name).to_owned()).collect(),
            values => values.to_vec(),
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
            roles: or_default(&self.roles, &[ALL]),
        });
        let mut namespaces = self.namespaces.clone();
        if namespaces.is_empty() && self.runs_workloads() {
            namespaces = ["services/", "streaming/", "jobs/"]
                .map(|prefix| proffer_sdk::program::namespace(prefix, &self.name))
                .into();
        }
        Grants {
            rights: self.grants.iter().cloned().chain(implied).collect(),
            users: or_default(&self.users, users),
            namespaces,
        }
    }
}

/// Returns the permissions of `proffer access add NAME --scheduler`.
pub(crate) fn scheduler_grants(name: &str) -> Grants {
    let args = AddArgs {
        name: name.to_owned(),
        scheduler: true,
        ..AddArgs::default()
    };
    args.grants()
}

pub(super) async fn run(cluster: &ClusterArgs, args: &AddArgs) -> Result<(), Failure> {
    let scrapes_metrics = args.grants.iter().any(|grant| grant.right() == Right::Metrics);
    let ttl = args
        .ttl
        .unwrap_or((!args.runs_workloads() && !scrapes_metrics).then_some(DEFAULT_TTL));
    let grants = args.grants();
    let added = cluster.access().add(&args.name, grants.clone(), ttl).await;
    let token = added.or_fail(cluster)?;
    print_token(&args.name, &token)?;
    eprintln!("permissions of {}: {}", args.name, grants::show(&grants));
    Ok(())
}

/// Prints only the token on standard output, so that it can be redirected.
pub(super) fn print_token(name: &str, token: &str) -> Result<(), Failure> {
    output::text(&format!("{token}\n"))?;
    eprintln!(
        "The token of {name} is shown only once. Users pass it to `proffer login`; programs read it from \
         PROFFER_CREDENTIAL."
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
