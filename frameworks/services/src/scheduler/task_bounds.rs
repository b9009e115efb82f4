//! Refusal of changes whose instances the masters would not launch, because of their role's task bounds.

use proffer_proto::Rejection;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::{Context, Masters};
use proffer_task_spec::bounds::Bounds;
use proffer_task_spec::resources::Limits;
use proffer_task_spec::task_resources::TaskResources;

use super::{Message, Services};
use crate::plan::Millis;
use crate::spec::ServiceSpec;
use crate::versions::{Change, Versions};

/// The age at which the bounds are fetched again for automatic restarts.
const TTL: Millis = 3_000;

/// The bounds that the masters last returned.
#[derive(Debug)]
pub(super) struct KnownBounds {
    operator: OperatorClient,
    bounds: Bounds,
    fetched_at: Millis,
}

impl KnownBounds {
    pub(super) fn new(masters: Masters) -> Self {
        Self {
            operator: Bounds::client(masters),
            bounds: Bounds::default(),
            fetched_at: 0,
        }
    }
}

impl Services {
    /// Rejects a change that starts instances beyond the bounds. An automatic rollback must go ahead.
    pub(super) async fn check_bounds(
        &mut self,
        context: &mut Context<Message>,
        change: &Change,
        stored: Option<&Versions>,
    ) -> Result<(), Rejection> {
        let after = stored.and_then(|stored| stored.with_change(change.clone(), u64::MAX, 0));
        let spec = match (change, stored.zip(after.as_ref())) {
            (Change::Revert(_), _) => return Ok(()),
            (_, Some((Versions { current: before, .. }, Versions { current: after, .. })))
                if after.instance_version != before.instance_version
                    || after.spec.instances > before.spec.instances
                    || after.spec.per_agent && !before.spec.per_agent =>
            {
                &after.spec
            }
            (Change::Spec(spec), None) => &**spec,
            _ => return Ok(()),
        };
        // The `--service` files may update a service before the first subscription.
        let has_master = context.is_connected() || !self.registered && stored.is_some();
        if !has_master || spec.instances == 0 && !spec.per_agent {
            return Ok(());
        }
        self.fetch_bounds().await;
        self.check_known_bounds(spec)
    }

    /// Keeps the bounds current while instances may be restarted for their old addresses.
    pub(super) async fn refresh_bounds(&mut self) {
        if !self.old_addresses.is_empty() && self.task_bounds.fetched_at + TTL <= self.clock.now() {
            self.fetch_bounds().await;
        }
    }

    async fn fetch_bounds(&mut self) {
        self.task_bounds.bounds = Bounds::fetch(&mut self.task_bounds.operator).await;
        self.task_bounds.fetched_at = self.clock.now();
    }

    pub(super) fn check_known_bounds(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let (bounds, role) = (&self.task_bounds.bounds, spec.role_or(self.roles.own()));
        let task = |cpus, mem, disk, limits| TaskResources {
            cpus,
            mem,
            disk,
            limits,
            ..TaskResources::default()
        };
        bounds.check(role, &task(spec.cpus, spec.mem, spec.disk, spec.limits))?;
        for (index, sidecar) in spec.sidecars.iter().enumerate() {
            let checked = bounds.check(role, &task(sidecar.cpus, sidecar.mem, sidecar.disk, Limits::default()));
            checked.map_err(|rejection| rejection.at(index).within("sidecars"))?;
        }
        let shared_disk = spec.shared_disk.filter(|_| !spec.sidecars.is_empty());
        bounds.check_disk(role, "shared_disk", shared_disk)
    }
}
