//! Takeover of the framework and the workers of an earlier pool process.
//!
//! The pool finds them in the masters' lists of frameworks and tasks. It stores nothing, so its token needs no state
//! namespace.

use std::time::Duration;

use proffer_proto::permissions::ADMINISTRATOR;
use proffer_proto::v1::{FrameworkId, FrameworkInfo, Label, Task};
use proffer_sdk::CallError;
use proffer_sdk::operator::{AccessClient, OperatorClient};

use crate::config::Config;

/// The label that marks a framework as recoverable: the next pool with the same principal, name and role takes it over.
const RECOVER_LABEL: &str = "proffer/pool-recover";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Marks the framework as recoverable, and gives it the id of its predecessor if there is one.
pub(crate) async fn enable_takeover(config: &Config, framework: &mut FrameworkInfo) -> Result<(), CallError> {
    let caller = AccessClient::new(config.masters.clone())
        .timeout(config.timeout)
        .whoami()
        .await?;
    // The frameworks of the administrator, and those of unauthenticated callers, have no principal.
    let principal = caller.name.filter(|name| name != ADMINISTRATOR).unwrap_or_default();
    let label = Label {
        key: RECOVER_LABEL.to_owned(),
        value: Some("true".to_owned()),
    };
    let is_predecessor = |other: &FrameworkInfo| {
        other.name == framework.name
            && other.principal() == principal
            && other.roles == framework.roles
            && other.labels.iter().any(|labels| labels.labels.contains(&label))
    };
    let frameworks = config.operator().get_frameworks().await?.frameworks.into_iter();
    let latest = frameworks
        .filter(|other| is_predecessor(&other.framework_info))
        .max_by_key(|other| other.registered_time.map(|time| time.nanoseconds));
    framework.id = latest.and_then(|other| other.framework_info.id);
    framework.labels.get_or_insert_default().labels.push(label);
    Ok(())
}

/// Lists the framework's tasks. Retries while the list is incomplete, as it is until all agents have reregistered.
pub(crate) async fn tasks(mut operator: OperatorClient, framework_id: FrameworkId) -> Vec<Task> {
    loop {
        match operator.get_tasks().await {
            Ok(mut list) if operator.incomplete().is_none() => {
                list.tasks.retain(|task| task.framework_id == framework_id);
                return list.tasks;
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "failed to list the pool's existing workers for recovery; retrying"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
