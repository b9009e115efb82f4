//! `proffer access ls`: lists principals.

use proffer_proto::access::Principal;
use proffer_units::format_timestamp;
use serde::Serialize;

use super::grants;
use crate::commands::{ClusterArgs, OutputArgs};
use crate::exit::Failure;
use crate::output::{self, Row};

#[derive(Debug, Serialize)]
struct PrincipalRow {
    name: String,
    rights: grants::RightsField,
    users: Vec<String>,
    namespaces: Vec<String>,
    has_token: bool,
    /// Expiry time of the latest token, if it expires.
    token_ends: Option<String>,
}

impl Row for PrincipalRow {
    const TITLES: &'static [&'static str] = &["NAME", "PERMISSIONS", "USERS", "NAMESPACES", "EXPIRES"];

    fn cells(&self) -> Vec<String> {
        let list = |names: &[String]| match names.is_empty() {
            true => "-".to_owned(),
            false => names.join(","),
        };
        let ends = match (&self.token_ends, self.has_token) {
            (Some(ends), _) => ends.clone(),
            (None, true) => "never".to_owned(),
            (None, false) => "no token".to_owned(),
        };
        vec![
            self.name.clone(),
            self.rights.to_string(),
            list(&self.users),
            list(&self.namespaces),
            ends,
        ]
    }
}

impl From<&Principal> for PrincipalRow {
    fn from(principal: &Principal) -> Self {
        let latest = principal.tokens.last();
        Self {
            name: principal.name.clone(),
            rights: grants::field(&principal.grants),
            users: principal.grants.users.clone(),
            namespaces: principal.grants.namespaces.clone(),
            has_token: latest.is_some(),
            token_ends: latest
                .and_then(|token| token.ends_ms)
                .map(|ends| format_timestamp(ends / 1000)),
        }
    }
}

pub(super) async fn run(cluster: &ClusterArgs, output: &OutputArgs) -> Result<(), Failure> {
    let state = cluster.access().show().await;
    let state = state.map_err(|error| cluster.failure(error))?;
    let rows: Vec<PrincipalRow> = state.principals.iter().map(PrincipalRow::from).collect();
    Ok(output::print(output.output, &rows)?)
}
