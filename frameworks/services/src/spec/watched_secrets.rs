//! The `on_secret_change` field: the secrets whose change restarts a service.

use std::collections::BTreeSet;

use proffer_proto::Rejection;

use super::{FileSpec, OnChange, ServiceSpec, env};

/// The maximum number of secrets whose change restarts one service.
const WATCHED_SECRETS_MAX: usize = 64;

impl ServiceSpec {
    pub(super) fn validate_watched_secrets(&self) -> Result<(), Rejection> {
        let count = self.watched_secrets().len();
        if count <= WATCHED_SECRETS_MAX {
            return Ok(());
        }
        let (problem, accepted) = (
            format!("applies to {count} secrets"),
            format!("up to {WATCHED_SECRETS_MAX}"),
        );
        Err(Rejection::new("on_secret_change", problem, accepted))
    }

    /// The names of the secrets whose change restarts the instances.
    pub fn watched_secrets(&self) -> BTreeSet<&str> {
        let environments = self.sidecars.iter().map(|sidecar| &sidecar.env).chain([&self.env]);
        let variables = environments.flat_map(|env| env.values().filter_map(|value| env::secret_of(value)));
        let variables = variables.filter(|_| self.on_secret_change == OnChange::Restart);
        let restarts = |file: &&FileSpec| file.on_change.unwrap_or(self.on_secret_change) == OnChange::Restart;
        let files = self.files.iter().filter(restarts);
        variables
            .chain(files.filter_map(|file| file.secret.as_deref()))
            .collect()
    }
}
