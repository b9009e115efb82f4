//! The permission of a service to resolve `{{service.NAME.PORT}}` in another role.
//!
//! A *link* binds a referenced name to one role. It is made with the `list` permission of the caller who adds the
//! reference, or on request. No other change makes or alters one, whoever its author is.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::permissions::ALL;
use proffer_sdk::{Caller, Context};

use super::{Message, RequestError, Services, unknown_service};
use crate::plan::Input;
use crate::spec::ServiceSpec;
use crate::versions::Versions;

impl Services {
    /// Links the references that a submitted specification adds.
    pub(super) fn link_new_references(&self, caller: &Caller, previous: Option<&Versions>, versions: &mut Versions) {
        let known = previous
            .map(|previous| targets(&previous.current.spec))
            .unwrap_or_default();
        for target in &targets(&versions.current.spec) - &known {
            match self.owner(&target).filter(|role| caller.lists_in(role)) {
                Some(role) => drop(versions.visible_services.insert(target, role.to_owned())),
                None => {
                    _ = versions
                        .visible_services
                        .entry(target)
                        .or_insert_with(|| pending(caller))
                }
            }
        }
        if !versions.visible_services.is_empty() {
            let all = versions.history.iter().chain([&versions.current]);
            let named: BTreeSet<String> = all.flat_map(|version| targets(&version.spec)).collect();
            versions.visible_services.retain(|target, _| named.contains(target));
        }
    }

    /// Links the references to a new service that its creator added before it existed.
    pub(super) fn link_pending_references(&mut self, caller: &Caller, target: &str, role: &str) {
        let pending = pending(caller);
        self.versions.change_some(|versions| {
            let is_waiting = versions.visible_services.get(target) == Some(&pending);
            if is_waiting {
                versions.visible_services.insert(target.to_owned(), role.to_owned());
                self.unsaved_versions.insert(versions.current.spec.id.clone());
            }
            is_waiting
        });
    }

    /// Replaces the links to `all` roles, which version 0.1.2 stored, by links to the current role of their target.
    pub(super) fn narrow_links(&mut self) {
        let all = self.versions.iter().flat_map(|(id, versions)| {
            let links = versions.visible_services.iter().filter(|(_, role)| *role == ALL);
            links.map(move |(target, _)| (id.clone(), target.clone()))
        });
        for (id, target) in all.collect::<Vec<_>>() {
            let role = self.owner(&target).map(str::to_owned);
            if let Some(versions) = self.versions.get_mut(&id) {
                versions.visible_services.remove(&target);
                versions.visible_services.extend(role.map(|role| (target, role)));
            }
            self.unsaved_versions.insert(id);
        }
    }

    /// Links a reference to the current role of its target, and returns that role.
    pub(crate) async fn link(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        id: String,
        target: String,
    ) -> Result<String, RequestError> {
        self.require_run(caller, &id)?;
        let mut versions = self.versions[&id].clone();
        if !targets(&versions.current.spec).contains(&target) {
            let accepted = format!("a service that a placeholder of `{id}` names");
            return Err(Rejection::new("target", format!("is {target:?}"), accepted).into());
        }
        let role = self.owner(&target).filter(|role| caller.lists_in(role));
        let role = role.ok_or_else(|| unknown_service(&target))?.to_owned();
        versions.visible_services.insert(target, role.clone());
        self.store.save_service(&versions).await?;
        self.versions.insert(id, versions);
        self.step(context, Input::Tick);
        Ok(role)
    }
}

fn targets(spec: &ServiceSpec) -> BTreeSet<String> {
    spec.references()
        .services
        .into_iter()
        .map(|named| named.service)
        .collect()
}

/// The stored value of a link whose target its author has yet to create. No role has a space in its name.
fn pending(author: &Caller) -> String {
    format!("by {}", author.name().unwrap_or_default())
}
