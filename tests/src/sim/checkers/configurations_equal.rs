//! Raft membership checker: after the same log entry, all members have the same configuration.

use std::collections::BTreeMap;

use proffer_replication::Status;

use super::Violation;

/// The members of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Configuration {
    pub(crate) voters: Vec<u64>,
    pub(crate) outgoing: Vec<u64>,
    pub(crate) learners: Vec<u64>,
}

impl Configuration {
    pub(crate) fn contains(&self, member: u64) -> bool {
        [&self.voters, &self.outgoing, &self.learners]
            .iter()
            .any(|ids| ids.contains(&member))
    }

    pub(crate) fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }
}

impl From<Status> for Configuration {
    fn from(status: Status) -> Self {
        Configuration {
            voters: status.voters,
            outgoing: status.voters_outgoing,
            learners: status.learners,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ConfigurationsEqual {
    after: BTreeMap<u64, Configuration>,
}

impl ConfigurationsEqual {
    /// Sets the initial configuration.
    pub(crate) fn begin(&mut self, index: u64, configuration: Configuration) {
        self.after.insert(index, configuration);
    }

    pub(crate) fn changed(&mut self, member: u64, index: u64, seen: Configuration) -> Result<(), Violation> {
        let known = self.after.entry(index).or_insert_with(|| seen.clone());
        if *known == seen {
            return Ok(());
        }
        let what = format!("after entry {index} member {member} has {seen:?}, others have {known:?}");
        Err(Violation::new("configurations_equal", what))
    }

    pub(crate) fn latest(&self) -> &Configuration {
        self.after.values().next_back().expect("a group begins with one")
    }

    pub(crate) fn latest_index(&self) -> u64 {
        self.after.keys().next_back().copied().unwrap_or_default()
    }

    /// Returns true if the member was ever in the group.
    pub(crate) fn ever_had(&self, member: u64) -> bool {
        self.after.values().any(|configuration| configuration.contains(member))
    }

    /// The number of configuration changes.
    pub(crate) fn count(&self) -> u64 {
        self.after.len() as u64 - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(ids: &[u64]) -> Configuration {
        Configuration {
            voters: ids.to_vec(),
            ..Configuration::default()
        }
    }

    #[test]
    fn a_member_with_another_group_than_the_others_is_seen() {
        let mut checker = ConfigurationsEqual::default();
        checker.begin(1, voters(&[1, 2, 3]));
        checker.changed(1, 7, voters(&[1, 2])).unwrap();
        checker.changed(2, 7, voters(&[1, 2])).unwrap();
        let seen = checker.changed(3, 7, voters(&[1, 2, 3])).unwrap_err().what;
        assert!(seen.starts_with("after entry 7 member 3 has "), "{seen}");
        assert_eq!(checker.latest(), &voters(&[1, 2]));
    }
}
