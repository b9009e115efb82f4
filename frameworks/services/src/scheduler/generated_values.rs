//! Generated values, such as passwords, that the scheduler creates once for a service: their retention, and the names in
//! the certificates of instances.
//!
//! The values are stored with the service's versions. When the service is removed, they are copied to the records of
//! its persistent volumes (*volume sets*), because the stored data depends on the values. A new service with the same
//! id inherits the volumes and the values.

use proffer_proto::v1::Offer;
use proffer_sdk::Context;

use super::{Message, Services};
use crate::dns::zone::service_name;
use crate::generated::{GeneratedValues, Subject};
use crate::plan::{Launch, Service};
use crate::store::StoreError;

impl Services {
    /// The values of a service, or those that a removed service has left with its volumes.
    pub(super) fn generated_values(&self, id: &str) -> GeneratedValues {
        if let Some(versions) = self.versions.get(id) {
            return versions.generated.clone();
        }
        let mut values = GeneratedValues::default();
        for volume_set in self.plan.volume_sets().of_service(id) {
            values.inherit(&volume_set.generated);
        }
        values
    }

    /// Replaces the known IP addresses of agents with those of the offers on which instances are about to be placed.
    pub(super) fn record_agent_addresses(&mut self, offers: &[Offer]) {
        let address = |offer: &Offer| Some((offer.agent_id.value.clone(), offer.url.as_ref()?.address.ip.clone()?));
        self.agent_addresses = offers.iter().filter_map(address).collect();
    }

    /// The names under which clients reach an instance.
    pub(super) fn certificate_subject<'a>(&self, service: &'a Service, launch: &Launch) -> Subject<'a> {
        let mut names = vec![launch.agent.hostname.clone()];
        names.extend(self.agent_addresses.get(&launch.agent.agent_id).cloned());
        if let Some(domain) = &self.dns_domain {
            let name = service_name(&service.spec.id, self.role_of(service), domain);
            names.push(format!("primary.{name}"));
            names.extend([format!("{}.{name}", launch.instance.index), name]);
        }
        Subject {
            service: &service.spec.id,
            names,
        }
    }

    /// Stores the values with the volumes. This must succeed before the service's record is deleted.
    pub(super) async fn copy_generated_to_volumes(
        &mut self,
        context: &mut Context<Message>,
        id: &str,
    ) -> Result<(), StoreError> {
        let values = self.generated_values(id);
        let all = self.plan.volume_sets().of_service(id);
        let outdated = all.filter(|volume_set| !volume_set.volumes.is_empty() && volume_set.generated != values);
        let outdated: Vec<_> = outdated.map(|volume_set| volume_set.instance.clone()).collect();
        for instance in outdated {
            // An earlier step of this loop may have made the set obsolete.
            let Some(mut volume_set) = self.plan.volume_sets().of(&instance).cloned() else {
                continue;
            };
            volume_set.generated = values.clone();
            self.store_volume_set(context, volume_set).await?;
        }
        Ok(())
    }
}
