//! A write batch for the registry cache, the on-disk copy of the masters' replicated state. The batch applies committed
//! changes by the same rules as the in-memory registry, and keeps only the last write of each key.
//!
//! Reads within a batch see its pending writes first, and then the sled database.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proffer_master_core::{OWNED_PREFIX, REMOVED_MEMBERS_MAX, WEIGHT_DEFAULT, is_past_retention, spend};
use proffer_proto::compiled::Compiled;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::registry::{
    AdmitAgent, Agent, Change, Completed, Framework, Gone, Maintenance, MarkGone, Member, PutFramework, Quota,
    RaiseLevel, RemoveFramework, SetPrincipals, SpendToken, SpentToken, UpdateAgent, Weight, WriteState,
};
use proffer_proto::v1;

use super::{Error, keys, split_order, values};

/// A pending write to a key.
#[derive(Debug)]
pub(super) enum Write {
    Record(Vec<u8>),
    /// A framework state value with its version.
    Value(u64, Bytes),
    Delete,
}

/// Changes that are written together.
#[derive(Debug)]
pub(super) struct Batch<'a> {
    db: &'a sled::Db,
    pub(super) writes: BTreeMap<Vec<u8>, Write>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(db: &'a sled::Db) -> Self {
        let writes = BTreeMap::new();
        Self { db, writes }
    }

    /// Applies the change of the log entry `index`.
    pub(super) fn apply(&mut self, index: u64, change: &Change) -> Result<(), Error> {
        let Some(body) = &change.body else { return Ok(()) };
        match body {
            Body::AdmitAgent(admit) => self.admit_agent(admit)?,
            Body::UpdateAgent(update) => self.update_agent(update)?,
            Body::MarkUnreachable(mark) => {
                self.modify_agent(&mark.agent_id, |agent| agent.unreachable_ms = Some(mark.at_ms))?
            }
            Body::MarkReachable(mark) => self.modify_agent(&mark.agent_id, |agent| agent.unreachable_ms = None)?,
            Body::SetStanding(set) => self.modify_agent(&set.agent_id, |agent| agent.standing = Some(set.standing))?,
            Body::SetLayout(set) => {
                self.modify_agent(&set.agent_id, |agent| agent.layout = Some(set.layout.clone()))?
            }
            Body::SetMaintenance(set) => self.set_maintenance(&set.maintenance),
            Body::SetQuotas(set) => set.quotas.iter().for_each(|quota| self.set_quota(quota)),
            Body::SetWeights(set) => set.weights.iter().for_each(|weight| self.set_weight(weight)),
            Body::SetAccess(set) => self.put_if(set.access.closed(), keys::ACCESS.to_vec(), &set.access),
            Body::SetPrincipals(set) => self.set_principals(set),
            Body::SpendToken(spend) => self.spend_token(spend)?,
            Body::RevokeCredential(revoke) => self.revoke(Some(&revoke.credential)),
            Body::MarkGone(mark) => self.mark_gone(index, mark)?,
            Body::RemoveAgent(remove) => self.delete(keys::agent(&remove.agent_id)),
            Body::PutFramework(put) => self.put_framework(put)?,
            Body::FrameworkDisconnected(change) => self.set_deadline(&change.framework_id, Some(change.deadline_ms))?,
            Body::FrameworkConnected(change) => self.set_deadline(&change.framework_id, None)?,
            Body::RemoveFramework(remove) => self.remove_framework(index, remove)?,
            Body::ForgetCompleted(forget) => {
                forget
                    .framework_ids
                    .iter()
                    .for_each(|id| self.delete(keys::completed(id)));
                forget.gone_agent_ids.iter().for_each(|id| self.delete(keys::gone(id)));
            }
            Body::PutMember(put) => self.put_member(&put.member)?,
            Body::RemoveMember(remove) => self.remove_member(index, remove.id)?,
            Body::RaiseLevel(raise) => self.raise_level(raise)?,
            Body::WriteState(write) => self.write_state(index, write)?,
        }
        Ok(())
    }

    fn admit_agent(&mut self, admit: &AdmitAgent) -> Result<(), Error> {
        if let Some(id) = &admit.agent.id
            && !self.contains(&keys::gone(id))?
            && !self.contains(&keys::agent(id))?
        {
            let agent = Agent {
                info: admit.agent.clone(),
                admitted_ms: admit.at_ms,
                unreachable_ms: None,
                standing: None,
                layout: None,
                credential: admit.credential.clone(),
                start: admit.start,
            };
            self.put(keys::agent(id), &agent);
        }
        Ok(())
    }

    fn modify_agent(&mut self, id: &v1::AgentId, change: impl FnOnce(&mut Agent)) -> Result<(), Error> {
        let key = keys::agent(id);
        if let Some(mut agent) = self.get::<Agent>(&key)? {
            change(&mut agent);
            self.put(key, &agent);
        }
        Ok(())
    }

    fn update_agent(&mut self, update: &UpdateAgent) -> Result<(), Error> {
        let Some(id) = &update.agent.id else { return Ok(()) };
        let mut old = None;
        self.modify_agent(id, |agent| {
            agent.info = update.agent.clone();
            agent.start = update.start.or(agent.start);
            if update.credential.is_some() && update.credential != agent.credential {
                old = std::mem::replace(&mut agent.credential, update.credential.clone());
            }
        })?;
        self.revoke(old.as_deref());
        Ok(())
    }

    fn revoke(&mut self, credential: Option<&str>) {
        if let Some(credential) = credential {
            self.writes.insert(keys::revoked(credential), Write::Record(Vec::new()));
        }
    }

    fn set_principals(&mut self, set: &SetPrincipals) {
        set.removed.iter().for_each(|name| self.delete(keys::principal(name)));
        for principal in &set.principals {
            self.put(keys::principal(&principal.name), principal);
        }
    }

    fn spend_token(&mut self, change: &SpendToken) -> Result<(), Error> {
        for key in self.keys_with_prefix(&[keys::SPENT])? {
            let existing = self.get::<SpentToken>(&key)?;
            if existing.is_some_and(|token| is_past_retention(&token, change.at_ms)) {
                self.delete(key);
            }
        }
        let key = keys::spent(&change.id);
        if let Some(token) = spend(self.get(&key)?, change) {
            self.put(key, &token);
        }
        Ok(())
    }

    fn mark_gone(&mut self, index: u64, mark: &MarkGone) -> Result<(), Error> {
        let agent = self.get::<Agent>(&keys::agent(&mark.agent_id))?;
        let credential = agent.and_then(|agent| agent.credential);
        self.revoke(credential.as_deref().filter(|_| !mark.may_return()));
        self.delete(keys::agent(&mark.agent_id));
        let key = keys::gone(&mark.agent_id);
        if !self.contains(&key)? {
            let gone = Gone {
                agent_id: mark.agent_id.clone(),
                at_ms: mark.at_ms,
            };
            self.put_ordered(key, index, &gone);
        }
        Ok(())
    }

    fn set_maintenance(&mut self, maintenance: &Maintenance) {
        let is_set = *maintenance != Maintenance::default();
        self.put_if(is_set, keys::MAINTENANCE.to_vec(), maintenance);
    }

    fn set_quota(&mut self, quota: &Quota) {
        let is_set = !quota.guarantees.is_empty() || !quota.limits.is_empty() || quota.task_bounds.is_some();
        self.put_if(is_set, keys::quota(&quota.role), quota);
    }

    fn set_weight(&mut self, weight: &Weight) {
        self.put_if(weight.thousandths != WEIGHT_DEFAULT, keys::weight(&weight.role), weight);
    }

    fn put_framework(&mut self, put: &PutFramework) -> Result<(), Error> {
        if let Some(id) = &put.framework.id
            && !self.contains(&keys::completed(id))?
        {
            let key = keys::framework(id);
            let existing = self.get::<Framework>(&key)?;
            let framework = Framework {
                info: put.framework.clone(),
                registered_ms: existing.map_or(put.at_ms, |existing| existing.registered_ms),
                failover_deadline_ms: None,
            };
            self.put(key, &framework);
        }
        Ok(())
    }

    fn set_deadline(&mut self, id: &v1::FrameworkId, deadline: Option<i64>) -> Result<(), Error> {
        let key = keys::framework(id);
        if let Some(mut framework) = self.get::<Framework>(&key)? {
            framework.failover_deadline_ms = deadline;
            self.put(key, &framework);
        }
        Ok(())
    }

    fn remove_framework(&mut self, index: u64, remove: &RemoveFramework) -> Result<(), Error> {
        let id = &remove.framework_id;
        let key = keys::framework(id);
        let Some(framework) = self.get::<Framework>(&key)? else {
            return Ok(());
        };
        self.delete(key);
        let completed = Completed {
            info: framework.info,
            removed_ms: remove.at_ms,
        };
        self.put_ordered(keys::completed(id), index, &completed);
        for key in self.keys_with_prefix(&keys::namespace_prefix(&format!("{OWNED_PREFIX}{id}")))? {
            self.delete(key);
        }
        Ok(())
    }

    fn put_member(&mut self, member: &Member) -> Result<(), Error> {
        if !self.contains(&keys::removed(member.id))? {
            self.put(keys::member(member.id), member);
        }
        Ok(())
    }

    fn remove_member(&mut self, index: u64, id: u64) -> Result<(), Error> {
        self.delete(keys::member(id));
        let key = keys::removed(id);
        if self.contains(&key)? {
            return Ok(());
        }
        let mut removed = Vec::new();
        for key in self.keys_with_prefix(&[keys::REMOVED])? {
            if let Some(record) = self.record(&key)? {
                removed.push((split_order(&record)?.0, key));
            }
        }
        if removed.len() >= REMOVED_MEMBERS_MAX
            && let Some((_, oldest)) = removed.into_iter().min()
        {
            self.delete(oldest);
        }
        self.writes.insert(key, Write::Record(index.to_be_bytes().to_vec()));
        Ok(())
    }

    fn raise_level(&mut self, raise: &RaiseLevel) -> Result<(), Error> {
        let current = self.record(keys::LEVEL)?;
        // Level 0 is what a registry without a level has.
        if current.map_or(raise.level > 0, |current| current[..] < raise.level.to_be_bytes()[..]) {
            let record = raise.level.to_be_bytes().to_vec();
            self.writes.insert(keys::LEVEL.to_vec(), Write::Record(record));
        }
        Ok(())
    }

    fn write_state(&mut self, index: u64, write: &WriteState) -> Result<(), Error> {
        if let Some(id) = write.namespace.strip_prefix(OWNED_PREFIX)
            && !self.contains(&keys::framework(&v1::FrameworkId::from(id)))?
        {
            return Ok(());
        }
        let key = keys::state(&write.namespace, &write.key);
        if let Some(expected) = write.expected_version
            && self.version(&key)? != expected
        {
            return Ok(());
        }
        match &write.value {
            Some(value) => {
                self.writes.insert(key, Write::Value(index, value.clone()));
            }
            None => self.delete(key),
        }
        Ok(())
    }

    /// Returns the version of a framework state key, or 0 if the key does not exist.
    fn version(&self, key: &[u8]) -> Result<u64, Error> {
        match self.writes.get(key) {
            Some(Write::Value(version, _)) => Ok(*version),
            Some(_) => Ok(0),
            None => self.db.get(key)?.map_or(Ok(0), |record| values::version(&record)),
        }
    }

    fn put(&mut self, key: Vec<u8>, message: &impl Compiled) {
        self.writes.insert(key, Write::Record(message.encoded()));
    }

    /// Stores a setting, or deletes its record if it is not set.
    fn put_if(&mut self, is_set: bool, key: Vec<u8>, message: &impl Compiled) {
        match is_set {
            true => self.put(key, message),
            false => self.delete(key),
        }
    }

    fn put_ordered(&mut self, key: Vec<u8>, order: u64, message: &impl Compiled) {
        self.writes.insert(key, Write::Record(ordered_record(order, message)));
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.writes.insert(key, Write::Delete);
    }

    fn contains(&self, key: &[u8]) -> Result<bool, Error> {
        match self.writes.get(key) {
            Some(Write::Delete) => Ok(false),
            Some(_) => Ok(true),
            None => Ok(self.db.contains_key(key)?),
        }
    }

    /// Reads a record other than a framework state value.
    fn record(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        match self.writes.get(key) {
            Some(Write::Record(record)) => Ok(Some(record.clone())),
            Some(_) => Ok(None),
            None => Ok(self.db.get(key)?.map(|record| record.to_vec())),
        }
    }

    fn get<T: Compiled>(&self, key: &[u8]) -> Result<Option<T>, Error> {
        self.record(key)?.map(|record| super::decode(&record)).transpose()
    }

    /// Returns the keys with this prefix, including pending writes.
    fn keys_with_prefix(&self, prefix: &[u8]) -> Result<BTreeSet<Vec<u8>>, Error> {
        let mut matching = BTreeSet::new();
        for key in self.db.scan_prefix(prefix).keys() {
            matching.insert(key?.to_vec());
        }
        let pending = self.writes.range(prefix.to_vec()..);
        for (key, write) in pending.take_while(|(key, _)| key.starts_with(prefix)) {
            match write {
                Write::Delete => matching.remove(key),
                Write::Record(_) | Write::Value(..) => matching.insert(key.clone()),
            };
        }
        Ok(matching)
    }
}

/// Encodes a record prefixed with its sort order.
pub(super) fn ordered_record(order: u64, message: &impl Compiled) -> Vec<u8> {
    let mut record = order.to_be_bytes().to_vec();
    record.extend_from_slice(&message.encoded());
    record
}
