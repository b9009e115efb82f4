//! The visibility filter. A caller sees the services of the roles for which it has the `list` permission. It sees their
//! commands, environments and files only with the `read` permission.

use std::collections::BTreeMap;

use proffer_sdk::Caller;

use crate::catalogue::{Catalogue, SchedulerStats, ServiceStatus};
use crate::claims::fixed_ports;
use crate::generated::GeneratedValues;
use crate::versions::Versions;

impl Catalogue {
    pub(crate) fn visible_to(&self, caller: &Caller) -> Self {
        self.visible_part(caller, self.services.iter())
    }

    /// The part that explains the status of one service. Others matter only if they can have a port that it needs.
    pub(crate) fn visible_around(&self, caller: &Caller, id: &str) -> Self {
        let own = self.services.get_key_value(id);
        let may_lack_port = own.is_some_and(|(_, service)| {
            let has_fixed_port = fixed_ports(&service.spec).next().is_some();
            let mut unready = service.instances.iter().filter(|instance| !instance.ready);
            unready.any(|instance| has_fixed_port || instance.volumes.is_some())
        });
        if may_lack_port {
            return self.visible_to(caller);
        }
        self.visible_part(caller, own.into_iter())
    }

    fn visible_part<'a>(
        &self,
        caller: &Caller,
        services: impl Iterator<Item = (&'a String, &'a ServiceStatus)>,
    ) -> Self {
        let services = services.filter_map(|(id, service)| Some((id.clone(), visible_status(service, caller)?)));
        let services: BTreeMap<_, _> = services.collect();
        Self {
            framework_id: self.framework_id.clone(),
            connected: self.connected,
            unreconciled: self.unreconciled,
            outage: self.outage.clone(),
            claims: self.claims.clone(),
            counts: SchedulerStats {
                restarts: services.values().map(|service| service.restarts).sum(),
                ..self.counts.clone()
            },
            services,
            ..Self::default()
        }
    }
}

fn visible_status(service: &ServiceStatus, caller: &Caller) -> Option<ServiceStatus> {
    let mut visible = caller.lists_in(&service.role).then(|| service.clone())?;
    if !caller.reads_in(&service.role) {
        visible.spec.hide_contents();
        // A checksum would confirm a guess of the contents. The reasons quote none.
        visible
            .verdicts
            .changes
            .iter_mut()
            .for_each(|change| change.checksum = 0);
        visible.pending.iter_mut().for_each(|action| action.output = None);
        visible
            .instances
            .iter_mut()
            .for_each(|instance| instance.check_output = None);
    }
    Some(visible)
}

impl Versions {
    /// Filters the history for a caller. Each version is checked by its own role, because a service can change roles.
    pub(crate) fn visible_to(mut self, caller: &Caller, default_role: &str) -> Option<Self> {
        self.generated = GeneratedValues::default();
        self.changes = Default::default();
        self.receipts.clear();
        self.secret_versions.clear();
        self.secret_nonces.clear();
        self.secrets_changed_in = None;
        self.gap_before = None;
        self.live_state = Default::default();
        self.history
            .retain(|past| caller.lists_in(past.spec.role_or(default_role)));
        for version in self.history.iter_mut().chain([&mut self.current]) {
            if !caller.reads_in(version.spec.role_or(default_role)) {
                version.spec.hide_contents();
            }
        }
        caller.lists_in(self.current.spec.role_or(default_role)).then_some(self)
    }
}
