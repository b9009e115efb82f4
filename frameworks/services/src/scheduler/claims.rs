//! The enforcement and storage of [claims](crate::claims).

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_proto::access::Right;
use proffer_proto::permissions::{ALL, shell_word};
use proffer_proto::v1::Offer;
use proffer_proto::{Rejection, roles};
use proffer_sdk::{Caller, Context};

use super::errors::conflict;
use super::message::ClaimChange;
use super::{Message, RequestError, Services};
use crate::claims::{Claim, ClaimIndex, Holder, Kept, Ledger, ListedClaim, ServiceClaims, fixed_ports};
use crate::placement::reservation;
use crate::spec::ServiceSpec;

/// The number of routes that the refusal of a grant or a revocation names.
const NAMED_ROUTES_MAX: usize = 10;

/// A service's request for claims that it does not have in its role yet.
struct Claimant<'a> {
    caller: &'a Caller,
    id: &'a str,
    role: &'a str,
    previous_role: Option<&'a str>,
    added: BTreeSet<Claim>,
}

impl<'a> Claimant<'a> {
    fn new(caller: &'a Caller, spec: &'a ServiceSpec, role: &'a str, previous: Option<&'a ServiceClaims>) -> Self {
        let mut added = Claim::all_of(spec);
        if let Some(previous) = previous.filter(|previous| previous.role == role) {
            added.retain(|claim| !previous.all.contains(claim));
        }
        Self {
            caller,
            id: &spec.id,
            role,
            previous_role: previous.map(|previous| previous.role.as_str()),
            added,
        }
    }

    /// Claims move with their service. Within a team, a kept claim also follows a caller who may release it.
    fn may_take(&self, role: &str, service: &str, is_kept: bool) -> bool {
        let is_moving = service == self.id && Some(role) == self.previous_role;
        is_moving || is_kept && roles::team(role) == roles::team(self.role) && self.caller.runs_in(role)
    }
}

impl Services {
    /// Refuses a specification with a new claim that belongs to another role.
    pub(super) fn check_claims(&self, caller: &Caller, spec: &ServiceSpec) -> Result<(), RequestError> {
        let (ledger, index) = (&self.claims.ledger, &self.claims.index);
        let role = spec.role_or(self.roles.own());
        let previous = index.services.get(&spec.id).map(|previous| &**previous);
        let claimant = Claimant::new(caller, spec, role, previous);
        let current = self.versions.get(&spec.id).map(|stored| &stored.current.spec);
        let implied = &Claim::implied_by(spec) - &current.map(Claim::implied_by).unwrap_or_default();
        let foreign_ports = ledger.foreign_ports(role, None);
        let is_available =
            |holder: &Holder| claimant.may_take(&holder.role, &holder.service, holder.sequence.is_none());
        let stays = |kept: &&Kept| kept.role != role && !(self.may_transfer(&claimant, kept));
        for claim in claimant.added.iter().chain(&implied) {
            let release = |kept: &Claim| {
                let (kind, value) = (kept.kind(), shell_word(&kept.value()));
                format!(
                    "is kept for another role. That role or the administrator can run `proffer service claims release {kind} {value}`"
                )
            };
            let kept = || ledger.kept.iter().filter(|kept| kept.claim.overlaps(claim)).find(stays);
            let problem = match claim {
                _ if !ledger.permits(claim, role) => "is granted to another role".to_owned(),
                Claim::Port(port) => match kept().filter(|_| foreign_ports.contains(port)) {
                    Some(kept) if index.is_used(kept) => "belongs to another role on every agent".to_owned(),
                    Some(kept) => release(&kept.claim),
                    None => continue,
                },
                _ if index.rival(claim, role, is_available).is_none() => continue,
                _ => match kept().filter(|kept| !index.is_used(kept)) {
                    Some(kept) => release(&kept.claim),
                    None => "belongs to another role".to_owned(),
                },
            };
            let (field, noun) = match claim {
                Claim::Host(_) => ("labels", "host name"),
                Claim::Listen(..) => ("labels", "listener"),
                Claim::Name(_) => ("id", "name"),
                Claim::Port(_) => ("ports", "port"),
            };
            let message = format!("the {noun} `{}` {problem}", claim.value());
            return Err(conflict(field, message));
        }
        Ok(())
    }

    fn may_transfer(&self, claimant: &Claimant<'_>, kept: &Kept) -> bool {
        claimant.may_take(&kept.role, &kept.service, !self.claims.index.is_used(kept))
    }

    /// Keeps the routes that a service loses when it changes to `next`, or stops. Call it before that change is stored.
    ///
    /// The name is kept only if clients use it as an address: in DNS, or as the backend of a route.
    pub(super) async fn keep_claims(&mut self, id: &str, next: Option<&ServiceSpec>) {
        let index = Arc::clone(&self.claims.index);
        let Some(service) = index.services.get(id) else { return };
        let is_held = |claim: &&Claim| {
            self.claims.ledger.permits(claim, &service.role) && index.rival(claim, &service.role, |_| false).is_none()
        };
        let staying = next.map(Claim::all_of).unwrap_or_default();
        let dropped = service.all.difference(&staying).filter(|claim| claim.is_route());
        let mut dropped: BTreeSet<Claim> = dropped.filter(is_held).cloned().collect();
        if next.is_none() && (self.dns_domain.is_some() || !dropped.is_empty()) {
            dropped.insert(Claim::Name(id.to_owned()));
        }
        if !dropped.is_empty() {
            self.edit_ledger(|ledger| ledger.keep(&dropped, &service.role, id));
        }
        self.save_claims().await;
    }

    /// Updates the claims after a service was stored or deleted.
    pub(super) async fn update_claims(&mut self, caller: &Caller, id: &str) {
        let mut services = self.claims.index.services.clone();
        let previous = services.remove(id);
        let mut transfers = Vec::new();
        if let Some(versions) = self.versions.get(id) {
            let current = ServiceClaims::of(versions, self.roles.own());
            if previous.as_deref() == Some(&current) {
                return;
            }
            let claimant = Claimant::new(caller, &versions.current.spec, &current.role, previous.as_deref());
            let is_taken = |kept: &Kept| {
                let is_wanted = || claimant.added.iter().any(|claim| claim.overlaps(&kept.claim));
                kept.role != current.role && self.may_transfer(&claimant, kept) && is_wanted()
            };
            let positions = self.claims.ledger.kept.iter().enumerate();
            transfers.extend(
                positions
                    .filter(|(_, kept)| is_taken(kept))
                    .map(|(position, _)| position),
            );
            services.insert(id.to_owned(), Arc::new(current));
        }
        if let Some(service) = services.get(id).filter(|_| !transfers.is_empty()) {
            self.edit_ledger(|ledger| {
                for position in transfers {
                    let kept = &mut ledger.kept[position];
                    (kept.role, kept.service) = (service.role.clone(), id.to_owned());
                }
            });
        }
        self.claims.index = Arc::new(ClaimIndex::build(services, &self.claims.ledger));
        self.save_claims().await;
    }

    /// Builds the claims of the recovered services. The ledger may lack the ports of the latest launches.
    pub(super) fn recover_claims(&mut self) {
        let of = |versions| Arc::new(ServiceClaims::of(versions, self.roles.own()));
        let services = self.versions.iter().map(|(id, versions)| (id.clone(), of(versions)));
        self.claims.index = Arc::new(ClaimIndex::build(services.collect(), &self.claims.ledger));
        let mut ids: Vec<String> = self.versions.keys().cloned().collect();
        // A service that would keep its ports on all agents must not displace one that already runs.
        ids.sort_by_key(|id| (self.versions[id].current.spec.per_agent, self.versions[id].created));
        self.keep_ports(&ids);
    }

    /// Keeps the fixed ports of the tasks of these services. Instances with a stable identity reserve theirs.
    pub(super) fn keep_ports(&mut self, ids: &[String]) {
        let mut ledger = Cow::Borrowed(&*self.claims.ledger);
        let services = ids.iter().filter_map(|id| self.plan.services().get(id));
        for service in services.filter(|service| !service.has_stable_identity()) {
            let spec = &service.spec;
            let instances = match spec.per_agent {
                true => (!spec.constraints.is_empty()).then_some(usize::MAX),
                false => Some(spec.instances as usize),
            };
            for port in fixed_ports(spec) {
                let tasks = service.slots.values().filter_map(|slot| slot.task.as_ref());
                let tasks = tasks.filter(|task| task.ports.iter().any(|assigned| assigned.port == port));
                let agents: BTreeSet<&str> = tasks.filter_map(|task| task.agent_id()).collect();
                if !agents.is_empty() {
                    let owner = (self.role_of(service), spec.id.as_str());
                    ledger.to_mut().keep_port(port, owner, &agents, instances);
                }
            }
        }
        if let Cow::Owned(changed) = ledger {
            self.edit_ledger(|ledger| *ledger = changed);
        }
    }

    /// Removes the ports that other roles keep from the offers for a role.
    pub(super) fn without_foreign_ports<'a>(&self, role: &str, offers: &'a [Offer]) -> Cow<'a, [Offer]> {
        let ledger = &self.claims.ledger;
        let is_foreign_port = |kept: &Kept| matches!(kept.claim, Claim::Port(_)) && kept.role != role;
        if !ledger.kept.iter().any(is_foreign_port) {
            return Cow::Borrowed(offers);
        }
        let foreign = |offer: &Offer| ledger.foreign_ports(role, Some(&offer.agent_id.value));
        let offers = offers.iter();
        Cow::Owned(
            offers
                .map(|offer| reservation::without_unreserved_ports(offer, &foreign(offer)))
                .collect(),
        )
    }

    /// Grants, revokes or releases a claim. Returns the displaced routes, and the kept claims that a grant overrides.
    pub(crate) async fn change_claim(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        claim: Claim,
        change: ClaimChange,
    ) -> Result<Vec<ListedClaim>, RequestError> {
        let mut ledger = Ledger::clone(&self.claims.ledger);
        let reject = |problem: &str, accepted: &str| {
            Rejection::new("value", format!("is {:?}, {problem}", claim.value()), accepted)
        };
        let mut kept = ledger.kept.iter().filter(|kept| kept.claim == claim);
        let role = match &change {
            ClaimChange::Grant { role, .. } | ClaimChange::Revoke { role, .. } => Some(role),
            ClaimChange::Release => kept.find(|kept| caller.lists_in(&kept.role)).map(|kept| &kept.role),
        };
        caller.record_change(&claim.to_string(), role.map_or("", String::as_str));
        match &change {
            ClaimChange::Grant { role, .. } => {
                require_administrator(caller, "grant", &claim, role)?;
                ledger.grant(claim.clone(), role)?;
                if let Claim::Name(id) = &claim
                    && let Some(owner) = self.owner(id).filter(|owner| !ledger.permits(&claim, owner))
                {
                    return Err(reject(&format!("which the role {owner} uses"), "a free name").into());
                }
            }
            ClaimChange::Revoke { role, .. } => {
                require_administrator(caller, "revoke", &claim, role)?;
                if !ledger.revoke(&claim, role) {
                    let accepted = "a grant that `proffer service claims ls` lists";
                    return Err(reject(&format!("which is not granted to {role}"), accepted).into());
                }
            }
            ClaimChange::Release => {
                let is_visible = |kept: &&Kept| kept.claim == claim && caller.lists_in(&kept.role);
                let visible: Vec<&Kept> = self.claims.ledger.kept.iter().filter(is_visible).collect();
                let is_released =
                    |kept: &Kept| kept.claim == claim && caller.runs_in(&kept.role) && !self.claims.index.is_used(kept);
                if !visible.iter().any(|kept| is_released(kept)) {
                    visible
                        .iter()
                        .try_for_each(|kept| caller.require(Right::Run, &kept.role))?;
                    let accepted = "a claim that `proffer service claims ls` lists as kept";
                    return Err(reject("which is not kept, or is still in use", accepted).into());
                }
                ledger.kept.retain(|kept| !is_released(kept));
            }
        }
        let next = self.claims.with_ledger(ledger);
        let mut affected = self.claims.displaced_in(&next);
        if let ClaimChange::Grant { force: false, .. } | ClaimChange::Revoke { force: false, .. } = change {
            refuse_displacement(&affected)?;
        }
        affected.extend(self.claims.released_in(&next));
        if let Err(error) = self.store.save_claims(&next.ledger).await {
            // The write may have been applied nevertheless.
            self.has_unsaved_claims = true;
            return Err(error.into());
        }
        (self.claims, self.has_unsaved_claims) = (next, false);
        tracing::info!(%claim, affected = affected.len(), "claim changed");
        self.request_offers(context);
        Ok(affected)
    }

    fn edit_ledger(&mut self, edit: impl FnOnce(&mut Ledger)) {
        let mut ledger = Ledger::clone(&self.claims.ledger);
        edit(&mut ledger);
        if ledger != *self.claims.ledger {
            // The index does not know yet that the newest entries are no longer in use, which protects them.
            ledger.evict(|kept| self.claims.index.is_used(kept));
            (self.claims.ledger, self.has_unsaved_claims) = (Arc::new(ledger), true);
        }
    }

    /// Stores a changed ledger. A failure must not block a stop, which may be the way to free the masters' state, so the
    /// next heartbeat retries.
    pub(super) async fn save_claims(&mut self) {
        if !self.has_unsaved_claims {
            return;
        }
        match self.store.save_claims(&self.claims.ledger).await {
            Ok(()) => self.has_unsaved_claims = false,
            Err(error) if error.is_fenced() => {}
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(error, "failed to store the claims that roles keep; retrying");
            }
        }
    }
}

/// The usual refusal would suggest `run` for all roles, which is far more than the caller needs.
fn require_administrator(caller: &Caller, verb: &str, claim: &Claim, role: &str) -> Result<(), RequestError> {
    if caller.runs_in(ALL) {
        return Ok(());
    }
    let (kind, value, role) = (claim.kind(), shell_word(&claim.value()), shell_word(role));
    Err(RequestError::Forbidden(format!(
        "only an administrator may {verb} a claim; ask one to run `proffer service claims {verb} {kind} {value} --role {role}`"
    )))
}

fn refuse_displacement(displaced: &[ListedClaim]) -> Result<(), RequestError> {
    if displaced.is_empty() {
        return Ok(());
    }
    let named = displaced.iter().take(NAMED_ROUTES_MAX);
    let mut routes = Vec::from_iter(named.map(ListedClaim::to_string)).join(", ");
    if displaced.len() > NAMED_ROUTES_MAX {
        routes = format!("{routes} and {} more", displaced.len() - NAMED_ROUTES_MAX);
    }
    Err(conflict(
        "force",
        format!("this would take away routes in use: {routes}. Check the role, or add --force to take them"),
    ))
}
