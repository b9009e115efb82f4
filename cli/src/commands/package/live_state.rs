//! The options `primary` and `detached`, whose current values are the live state of a service with `members.primary`.

use proffer_control_api::services::{ServiceStatus, StateChange};
use proffer_packages::installation::Record;
use proffer_packages::{Overrides, Values};
use serde_json::json;

use super::installation::Installation;
use crate::commands::service::path;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::{Failure, FailureKind};

const PRIMARY: &str = "primary";
const DETACHED: &str = "detached";

impl Installation {
    /// The options of a record, with the live values in place of the stored ones.
    pub(super) fn live_overrides(&self, record: &Record) -> Result<Overrides, Failure> {
        let package = record.package()?;
        let mut overrides = record.overrides.clone();
        for (_, ServiceStatus { live_state, .. }) in self.services() {
            let primary = live_state.primary.map(|index| index.to_string());
            for (name, value) in [(PRIMARY, primary), (DETACHED, live_state.detached.clone())] {
                if let Some(value) = value.filter(|_| package.option(name).is_ok()) {
                    overrides.insert(name.to_owned(), value);
                }
            }
        }
        Ok(overrides)
    }

    /// The current options, and the variable `state_verified`.
    pub(super) fn live_values(&self, record: &Record) -> Result<Values, Failure> {
        let mut values = record.package()?.values(&self.live_overrides(record)?)?;
        if let Some(service) = self.service_with_primary() {
            values
                .entry("state_verified")
                .or_insert(service.live_state.verified_ms.is_some().into());
        }
        Ok(values)
    }

    fn service_with_primary(&self) -> Option<&ServiceStatus> {
        self.services()
            .map(|(_, service)| service)
            .find(|service| service.spec.members.primary)
    }

    /// Stores the live ones among `options`, and returns the others.
    pub(super) async fn set_live_options(
        &self,
        client: &SchedulerClient,
        mut options: Overrides,
    ) -> Result<Overrides, Failure> {
        let Some(service) = self.service_with_primary() else {
            return Ok(options);
        };
        if let Some(text) = options.remove(PRIMARY) {
            let index = text
                .parse()
                .map_err(|_| Failure::usage(format!("`{PRIMARY}` is {text:?}; accepted: an index")))?;
            send(client, &service.spec.id, &StateChange::Primary(index)).await?;
        }
        if let Some(name) = options.remove(DETACHED) {
            send(client, &service.spec.id, &StateChange::Detached(name)).await?;
        }
        Ok(options)
    }

    /// Reports a finished backup or restore. Schedulers before 0.1.4 lack the route.
    pub(super) async fn report(&self, client: &SchedulerClient, change: &StateChange) {
        for (id, _) in self.services() {
            if let Err(failure) = send(client, id, change).await
                && failure.kind != FailureKind::NotFound
            {
                eprintln!("warning: the action has succeeded, but the status of `{id}` does not show it: {failure}");
                return;
            }
        }
    }
}

async fn send(client: &SchedulerClient, id: &str, change: &StateChange) -> Result<(), Failure> {
    client
        .change("POST", &format!("{}/state", path(id)), Some(json!(change)))
        .await
        .map(drop)
}
