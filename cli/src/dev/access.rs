//! Credentials for the schedulers of a local cluster.

use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::permissions::{ALL, ROOT};
use proffer_sdk::Masters;
use proffer_sdk::operator::AccessClient;

use crate::exit::Failure;

/// Creates a principal for each scheduler name, and returns the tokens. The schedulers' tasks run as `user` by default;
/// with `None` they may also run as root. The tokens are empty if the cluster does not require authentication, for
/// example because an older version created it. The field `closed` of `whoami` is true if authentication is required.
pub(super) async fn tokens(masters: &Masters, names: &[&str], user: Option<&str>) -> Result<Vec<String>, Failure> {
    let failed = |error| Failure::failed(format!("cannot issue tokens for the schedulers: {error}"));
    let mut access = AccessClient::new(masters.clone());
    if !access.whoami().await.map_err(failed)?.closed {
        return Ok(names.iter().map(|_| String::new()).collect());
    }
    let existing = access.show().await.map_err(failed)?.principals;
    let mut tokens = Vec::new();
    for name in names {
        // Replace the principal of an earlier run, which may have had other settings.
        if existing.iter().any(|principal| principal.name == *name) {
            access.remove(name).await.map_err(failed)?;
        }
        tokens.push(access.add(name, grants(user), None).await.map_err(failed)?);
    }
    Ok(tokens)
}

fn grants(user: Option<&str>) -> Grants {
    let all = || vec![ALL.to_owned()];
    Grants {
        rights: vec![Grant {
            right: Right::Run.into(),
            roles: all(),
        }],
        // The first user in the list is the default.
        users: vec![user.unwrap_or(ROOT).to_owned(), ALL.to_owned()],
        namespaces: all(),
    }
}
