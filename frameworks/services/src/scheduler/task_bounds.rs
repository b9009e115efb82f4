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

/// The time after a failed fetch in which only a change that the known bounds refuse causes another. A fetch blocks the
/// event loop until its timeout.
const FAILURE_BACKOFF: Millis = 15_000;

/// The bounds that the masters last returned.
#[derive(Debug)]
pub(super) struct KnownBounds {
    operator: OperatorClient,
    bounds: Bounds,
    /// The end of the last fetch, successful or not.
    fetched_at: Millis,
    has_failed: bool,
}

impl KnownBounds {
    pub(super) fn new(masters: Masters) -> Self {
        Self {
            operator: Bounds::client(masters),
            bounds: Bounds::default(),
            fetched_at: 0,
            has_failed: false,
        }
    }

    /// Records the result of a fetch. A failure keeps the known bounds.
    fn record(&mut self, now: Millis, fetched: Option<Bounds>) {
        (self.fetched_at, self.has_failed) = (now, fetched.is_none());
        if let Some(bounds) = fetched {
            self.bounds = bounds;
        }
    }

    fn is_backing_off(&self, now: Millis) -> bool {
        self.has_failed && now < self.fetched_at + FAILURE_BACKOFF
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
        if !self.task_bounds.is_backing_off(self.clock.now()) || self.check_known_bounds(spec).is_err() {
            self.fetch_bounds().await;
        }
        self.check_known_bounds(spec)
    }

    /// Keeps the bounds current while instances may be restarted for their old addresses.
    pub(super) async fn refresh_bounds(&mut self) {
        let (known, now) = (&self.task_bounds, self.clock.now());
        if !self.old_addresses.is_empty() && known.fetched_at + TTL <= now && !known.is_backing_off(now) {
            self.fetch_bounds().await;
        }
    }

    async fn fetch_bounds(&mut self) {
        let fetched = self.task_bounds.operator.get_task_bounds().await;
        let fetched = fetched.ok().map(|list| Bounds(list.by_role));
        self.task_bounds.record(self.clock.now(), fetched);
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

#[cfg(test)]
mod tests {
    use proffer_sdk::operator::TaskBounds;
    use proffer_sdk::testing::FakeMaster;

    use super::*;

    #[tokio::test]
    async fn a_failed_fetch_keeps_the_known_bounds_and_backs_off() {
        let mut known = KnownBounds::new(FakeMaster::start().await.masters());
        known.record(1, Some(Bounds([("db".to_owned(), TaskBounds::default())].into())));
        assert!(!known.is_backing_off(1));
        known.record(2, None);
        assert!(known.bounds.0.contains_key("db"));
        assert!(known.is_backing_off(2) && !known.is_backing_off(2 + FAILURE_BACKOFF));
        known.record(3, Some(Bounds::default()));
        assert!(known.bounds.0.is_empty() && !known.is_backing_off(3));
    }
}
