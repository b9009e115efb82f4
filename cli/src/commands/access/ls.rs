//! `proffer access ls`.

use std::collections::BTreeMap;

use proffer_proto::access::Principal;
use proffer_proto::utc;
use serde::Serialize;
use serde_json::Value;

use super::{AccessArgs, grants};
use crate::commands::OutputArgs;
use crate::exit::Failure;
use crate::output::{self, Dual, Row};

#[derive(Debug, Serialize)]
struct PrincipalRow {
    name: String,
    /// The roles of each right, or true for a right without roles; as a string, `list=all read=web`.
    rights: Dual<BTreeMap<String, Value>>,
    users: Vec<String>,
    namespaces: Vec<String>,
    /// Whether it has a token at all.
    has_token: bool,
    /// When its latest token ends; none if it does not.
    token_ends: Option<String>,
}

impl Row for PrincipalRow {
    const TITLES: &'static [&'static str] = &["NAME", "RIGHTS", "USERS", "NAMESPACES", "TOKEN ENDS"];

    fn cells(&self) -> Vec<String> {
        let list = |names: &[String]| match names.is_empty() {
            true => "-".to_owned(),
            false => names.join(","),
        };
        let ends = match (&self.token_ends, self.has_token) {
            (Some(ends), _) => ends.clone(),
            (None, true) => "never".to_owned(),
            (None, false) => "has none".to_owned(),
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
        let rights = principal.grants.rights.iter().map(|grant| {
            let roles = match grants::is_of_cluster(grant.right()) {
                true => Value::Bool(true),
                false => grant.roles.clone().into(),
            };
            (grants::name(grant.right()), roles)
        });
        Self {
            name: principal.name.clone(),
            rights: Dual::new(rights.collect(), grants::show(&principal.grants)),
            users: principal.grants.users.clone(),
            namespaces: principal.grants.namespaces.clone(),
            has_token: latest.is_some(),
            token_ends: latest
                .and_then(|token| token.ends_ms)
                .map(|ends| utc::show(ends / 1000)),
        }
    }
}

pub(super) async fn run(access: &AccessArgs, output: &OutputArgs) -> Result<(), Failure> {
    let state = access.client().show().await;
    let state = state.map_err(|error| access.cluster.failure(error))?;
    let rows: Vec<PrincipalRow> = state.principals.iter().map(PrincipalRow::from).collect();
    Ok(output::print(output.output, &rows)?)
}
