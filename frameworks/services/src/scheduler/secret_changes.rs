//! Restarts of services whose secrets have changed.
//!
//! A service stores the version of each secret that it watches, in the same write as the change that makes its
//! instances use that version. So a new secret causes exactly one restart, even across a failover. The masters are
//! polled, because only an administrator may subscribe to the namespace of secrets.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use proffer_proto::internal::restore;
use proffer_proto::{Rejection, permissions, secrets};
use proffer_sdk::state::{State, StateError};
use proffer_sdk::{Masters, internal};
use tokio::sync::watch;

use super::errors::Transient;
use super::{Request, RequestError, Requests, Services};
use crate::catalogue::Catalogue;
use crate::spec::ServiceSpec;
use crate::versions::{Change, Versions};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The timeout of a request to the masters.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Creates a client for the masters' secrets. It sees their versions, but cannot decrypt them.
pub(super) fn secrets_client(masters: Masters) -> State {
    State::of(masters, secrets::NAMESPACE).timeout(TIMEOUT)
}

/// Restarts the services that watch a secret with a newer version. After a failure, the next poll retries.
pub(crate) async fn poll_secrets(requests: Requests, catalogue: watch::Receiver<Catalogue>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !watches_secrets(&catalogue.borrow()) {
            continue;
        }
        let latest = match requests.secrets.keys("").await {
            Ok(keys) => keys.into_iter().map(|key| (key.name, key.version)).collect(),
            Err(error) => {
                tracing::warn!(%error, "failed to check for changed secrets; retrying");
                continue;
            }
        };
        let newer = internal::read(&requests.sender, move |services: &Services| {
            Ok(services.newer_secrets(&latest))
        });
        for (service, name) in newer.await.unwrap_or_default() {
            if let Err(error) = requests.follow_secret(service.clone(), &name).await {
                tracing::warn!(service, %error, "failed to restart a service whose secret has changed; retrying");
            }
        }
    }
}

fn watches_secrets(catalogue: &Catalogue) -> bool {
    let mut services = catalogue.services.values();
    catalogue.connected && services.any(|service| !service.spec.watched_secrets().is_empty())
}

/// The watched secrets that the service's role may use. A service must not be able to observe changes of other secrets.
pub(super) fn watched_secrets<'a>(spec: &'a ServiceSpec, role: &str) -> Vec<&'a str> {
    let is_usable = |name: &&str| secrets::role_of(name).is_some_and(|owner| permissions::covers(owner, role));
    spec.watched_secrets().into_iter().filter(is_usable).collect()
}

/// Records the `latest` versions of the watched secrets. The change replaces all instances if they may have earlier
/// values, except that a scaling does not repeat a failed restart.
pub(super) fn record_secret_versions(versions: &mut Versions, latest: &[SecretVersion], is_scaling: bool) {
    // An automatic rollback asks for none. Without a recorded version, the service restarts once more.
    let is_revert = versions.current.rollback_reason.is_some();
    let names = if is_revert {
        versions.current.spec.watched_secrets()
    } else {
        latest.iter().map(|secret| secret.name.as_str()).collect()
    };
    versions.secret_versions.retain(|name, _| names.contains(name.as_str()));
    versions.secret_nonces.retain(|name, _| names.contains(name.as_str()));
    if is_revert {
        return;
    }

    // Instances that stay may have got any value of a secret that was not watched.
    let keeps_instances = versions.current.instance_version != versions.current.version;
    let is_unknown = |secret: &SecretVersion| keeps_instances && !versions.secret_versions.contains_key(&secret.name);
    let has_changed = (latest.iter()).any(|secret| secret.has_changed_for(versions) || is_unknown(secret));
    for SecretVersion { name, version, nonce } in latest {
        versions.secret_nonces.remove(name);
        versions
            .secret_nonces
            .extend(nonce.clone().map(|nonce| (name.clone(), nonce)));
        versions.secret_versions.insert(name.clone(), *version);
    }
    if has_changed {
        versions.secrets_changed_in = Some(versions.current.version);
    }
    if versions.has_outdated_secrets() && (has_changed || !is_scaling) {
        versions.replace_instances();
    }
}

impl Services {
    /// The pairs of a service and a watched secret whose `latest` version is newer than the recorded one.
    fn newer_secrets(&self, latest: &BTreeMap<String, u64>) -> Vec<(String, String)> {
        let mut newer = Vec::new();
        for (id, versions) in self.versions.iter() {
            let spec = &versions.current.spec;
            for name in watched_secrets(spec, spec.role_or(self.roles.own())) {
                if latest.get(name) > versions.secret_versions.get(name) {
                    newer.push((id.clone(), name.to_owned()));
                }
            }
        }
        newer
    }

    /// Returns the restart that a secret's version calls for. One with an unchanged value is only recorded, and not
    /// stored, because the next scheduler can repeat this.
    fn restart_for_secret(&mut self, id: &str, secret: SecretVersion) -> Option<Request> {
        let versions = self.versions.get_mut(id)?;
        if !secret.has_changed_for(versions)
            && let Some(recorded) = versions.secret_versions.get_mut(&secret.name)
        {
            *recorded = secret.version.max(*recorded);
            return None;
        }
        Some(Request {
            expected: Some(versions.current.version),
            author: Some(format!("secret {}", secret.name)),
            ..Request::automatic(id, Change::Restart)
        })
    }
}

impl Requests {
    async fn follow_secret(&self, id: String, name: &str) -> Result<(), RequestError> {
        let secret = secret_version(&self.secrets, name).await?;
        let restart = self.write(|services, _| Box::pin(async move { Ok(services.restart_for_secret(&id, secret)) }));
        if let Some(request) = restart.await? {
            tracing::info!(service = request.id, "restarting because a secret has changed");
            self.change(request).await?;
        }
        Ok(())
    }

    /// Returns true if the next poll will restart the service.
    pub(crate) async fn has_changed_secret(&self, versions: &Versions) -> Result<bool, RequestError> {
        let names = versions.secret_versions.keys().map(String::as_str).collect();
        let latest = secret_versions_of(&self.secrets, names).await?;
        Ok(latest.iter().any(|secret| secret.has_changed_for(versions)))
    }
}

/// A secret that does not exist has the version 0, and no nonce.
pub(super) struct SecretVersion {
    name: String,
    version: u64,
    nonce: Option<String>,
}

impl SecretVersion {
    /// Returns true if the service has recorded another value of this secret.
    fn has_changed_for(&self, versions: &Versions) -> bool {
        let is_newer = versions
            .secret_versions
            .get(&self.name)
            .is_some_and(|recorded| self.version > *recorded);
        is_newer && (self.nonce.is_none() || versions.secret_nonces.get(&self.name) != self.nonce.as_ref())
    }
}

pub(super) async fn secret_versions_of(client: &State, names: Vec<&str>) -> Result<Vec<SecretVersion>, RequestError> {
    let mut requests = Vec::new();
    for name in names {
        requests.push(secret_version(client, name));
    }
    try_join_all(requests).await
}

async fn secret_version(client: &State, name: &str) -> Result<SecretVersion, RequestError> {
    match client.get(name).await {
        Ok(entry) => {
            let stored = entry.map(|entry| restore::SecretVersion::new(entry.version, &entry.value));
            Ok(SecretVersion {
                name: name.to_owned(),
                version: stored.as_ref().map_or(0, |stored| stored.version),
                nonce: stored.and_then(|stored| stored.nonce),
            })
        }
        Err(StateError::Rejected(reason) | StateError::Unsupported(reason)) => {
            let problem = format!("cannot apply to {name:?}, whose changes the scheduler may not see ({reason})");
            let accepted = "`ignore`, or secrets that `proffer secret ls` lists for the scheduler's credential";
            Err(Rejection::new("on_secret_change", problem, accepted).into())
        }
        Err(_) => Err(Transient::NoMaster.into()),
    }
}
