//! `proffer access renew`: issues a new token for a principal.

use std::time::Duration;

use proffer_settings::OrNever;

use super::add::print_token;
use crate::commands::{ClusterArgs, OrFail};
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct RenewArgs {
    /// Name of the principal.
    name: String,
    /// Lifetime of the new token, or `none`; by default the same as that of the previous token.
    #[arg(long, value_name = "DURATION", value_parser = proffer_settings::duration_or_none)]
    ttl: Option<OrNever>,
    /// How long the previous tokens stay valid.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = proffer_settings::duration)]
    grace: Duration,
}

pub(super) async fn run(cluster: &ClusterArgs, args: &RenewArgs) -> Result<(), Failure> {
    let mut client = cluster.access();
    let lifetime = match args.ttl {
        Some(ttl) => ttl,
        None => {
            let state = client.show().await.or_fail(cluster)?;
            let principal = state.principals.iter().find(|principal| principal.name == args.name);
            let latest = principal.and_then(|principal| principal.tokens.last());
            latest.and_then(|token| {
                let lifetime = token.ends_ms?.saturating_sub(token.issued_ms);
                u64::try_from(lifetime).ok().map(Duration::from_millis)
            })
        }
    };
    let token = client.renew(&args.name, lifetime, args.grace).await.or_fail(cluster)?;
    print_token(&args.name, &token)
}
