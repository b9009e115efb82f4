//! A builder for the `FrameworkInfo` that a framework subscribes with.

use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::permissions::SHARED_LABEL;
use proffer_proto::resources::Resources;
use proffer_proto::v1::Label;
use proffer_proto::v1::framework_info::{Capability, capability};
use proffer_proto::v1::offer_filters::{MinAllocatableResources, ResourceQuantities};
use proffer_proto::v1::value::Scalar;
use proffer_proto::v1::{FrameworkId, FrameworkInfo, OfferFilters};

use crate::credential::Credential;

/// Builds a [`FrameworkInfo`].
///
/// By default the framework runs tasks as this process's user, has the role `*`, enables checkpointing, and has a
/// failover timeout of one week. Its capabilities are `MULTI_ROLE`, `PARTITION_AWARE`, `TASK_KILLING_STATE` and
/// `RESERVATION_REFINEMENT`.
///
/// ```
/// use std::time::Duration;
/// use proffer_sdk::Framework;
///
/// let info = Framework::new("sleeper").role("batch").failover_timeout(Duration::from_secs(60)).build();
/// assert_eq!(info.roles, ["batch"]);
/// assert_eq!(info.failover_timeout, Some(60.0));
/// ```
#[derive(Debug, Clone)]
pub struct Framework {
    info: FrameworkInfo,
}

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

impl Framework {
    /// Creates a framework with the given name and the defaults above.
    pub fn new(name: impl Into<String>) -> Self {
        use capability::Type;
        let capabilities = [
            Type::MultiRole,
            Type::PartitionAware,
            Type::TaskKillingState,
            Type::ReservationRefinement,
        ];
        Framework {
            info: FrameworkInfo {
                name: name.into(),
                user: default_user(),
                failover_timeout: Some(FAILOVER_TIMEOUT.as_secs_f64()),
                checkpoint: Some(true),
                roles: vec!["*".into()],
                capabilities: capabilities.map(capability).into(),
                ..Default::default()
            },
        }
    }

    /// Sets the Unix user that tasks run as.
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.info.user = user.into();
        self
    }

    /// Sets a single role.
    pub fn role(self, role: impl Into<String>) -> Self {
        self.roles([role])
    }

    /// Sets the roles.
    pub fn roles(mut self, roles: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.info.roles = roles.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the principal, which is recorded in the framework's reservations.
    pub fn principal(mut self, principal: impl Into<String>) -> Self {
        self.info.principal = Some(principal.into());
        self
    }

    /// Sets how long tasks keep running while the scheduler is disconnected.
    pub fn failover_timeout(mut self, timeout: Duration) -> Self {
        self.info.failover_timeout = Some(timeout.as_secs_f64());
        self
    }

    /// Sets the URL of the framework's own web UI.
    pub fn web_page(mut self, url: impl Into<String>) -> Self {
        self.info.webui_url = Some(url.into());
        self
    }

    /// Sets the minimum offer size for a role, overriding the master's. An offer must contain at least one of the given
    /// amounts, each written like `cpus:1;mem:512`.
    ///
    /// # Errors
    /// Fails if an amount cannot be parsed. The error names the resource.
    pub fn minimum(mut self, role: impl Into<String>, any_of: &[&str]) -> Result<Self, Rejection> {
        let quantities = |text: &&str| {
            let resources = Resources::parse(text)?;
            let amounts = resources.scalars().into_iter().map(|(name, amount)| {
                let value = amount.as_f64();
                (name.to_owned(), Scalar { value })
            });
            Ok(ResourceQuantities {
                quantities: amounts.collect(),
            })
        };
        let quantities = any_of.iter().map(quantities).collect::<Result<_, Rejection>>()?;
        let filters = OfferFilters {
            min_allocatable_resources: Some(MinAllocatableResources { quantities }),
        };
        self.info.offer_filters.insert(role.into(), filters);
        Ok(self)
    }

    /// Enables optimistic offers. Frameworks with this capability are offered the same resources concurrently, and the
    /// first to accept wins. The others get `TASK_DROPPED`, for which [`is_conflict`](crate::offers::is_conflict) is
    /// true, and then a fresh offer.
    pub fn optimistic(self) -> Self {
        self.capability(capability::Type::OptimisticOffers)
    }

    /// Opts in to revocable resources, which other roles are not using at the moment. When they are reclaimed, the
    /// scheduler gets [`inverse_offers`](crate::Scheduler::inverse_offers), and then the tasks on them are killed. A
    /// [`TaskShape`](crate::offers::TaskShape) only uses them if it opts in too.
    pub fn revocable(self) -> Self {
        self.capability(capability::Type::RevocableResources)
    }

    /// Opts in to the offers of agents that have GPUs. [`Context::set_demand`](crate::Context::set_demand) does so too,
    /// at the cost of one call.
    pub fn gpus(self) -> Self {
        self.capability(capability::Type::GpuResources)
    }

    /// Adds a capability.
    pub fn capability(mut self, kind: capability::Type) -> Self {
        if !self.info.capabilities.iter().any(|existing| existing.r#type() == kind) {
            self.info.capabilities.push(capability(kind));
        }
        self
    }

    /// Opts in to backfill offers: resources held for a waiting gang, usable by tasks that finish in time. See
    /// [`is_lent`](crate::gang::is_lent).
    pub fn backfill(self) -> Self {
        self.capability(capability::Type::Backfill)
    }

    /// Declares that the scheduler serves several teams, and authorizes each request itself with its [`Caller`](crate::Caller).
    ///
    /// The masters then forward requests from every caller who has `list` or `run` for a role in which this framework may run.
    pub fn shared(mut self) -> Self {
        self.info.labels.get_or_insert_default().labels.push(Label {
            key: SHARED_LABEL.to_owned(),
            value: Some("true".to_owned()),
        });
        self
    }

    /// Sets the id that a master assigned earlier, for failover.
    pub fn id(mut self, id: FrameworkId) -> Self {
        self.info.id = Some(id);
        self
    }

    /// Returns the `FrameworkInfo`.
    pub fn build(self) -> FrameworkInfo {
        self.info
    }
}

impl From<Framework> for FrameworkInfo {
    fn from(framework: Framework) -> Self {
        framework.build()
    }
}

/// Adds the capability `GPU_RESOURCES`. Returns true if it was missing.
pub(crate) fn enable_gpus(info: &mut FrameworkInfo) -> bool {
    let gpus = capability(capability::Type::GpuResources);
    let is_missing = !info.capabilities.contains(&gpus);
    info.capabilities.extend(is_missing.then_some(gpus));
    is_missing
}

fn capability(kind: capability::Type) -> Capability {
    Capability {
        r#type: Some(kind.into()),
    }
}

/// With a credential the masters choose the user. Without one it is this process's user.
fn default_user() -> String {
    match Credential::from_environment() {
        Ok(Some(_)) => String::new(),
        _ => crate::platform::process_user(),
    }
}
