//! The limits that all teams of one scheduler share, each divided by the rule of [`proffer_proto::internal::shares`].
//!
//! Only growth is checked, so a service beyond a limit keeps running, restarts and shrinks.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share, share};
use proffer_proto::permissions::ALL;
use proffer_sdk::{Caller, Context};

use super::{Message, Services};
use crate::claims::{DISCOVERY_BYTES_MAX, discovery_bytes};
use crate::generated::GeneratedValues;
use crate::per_agent::AgentList;
use crate::spec::ServiceSpec;
use crate::versions::{Versions, json_bytes};

/// Each instance uses the scheduler's memory, even if it never starts.
const INSTANCES: Limit = Limit {
    name: "the instances",
    field: "instances",
    remedy: "scale down or stop some of its services",
    total: 500_000,
    per_team: 200_000,
};

const ROLES: Limit = Limit {
    name: "the roles of services",
    field: "role",
    remedy: "use a role that its services already have, or stop all services of one role and delete their volumes",
    total: 1_000,
    per_team: 100,
};

const SERVICES: Limit = Limit {
    name: "the number of services",
    field: "id",
    remedy: "stop one of its services",
    total: limit_for_share(10_000),
    per_team: u64::MAX,
};

const DISCOVERY: Limit = Limit {
    name: "the bytes of labels",
    field: "labels",
    remedy: "remove labels from its services, or stop some of them",
    total: DISCOVERY_BYTES_MAX,
    per_team: u64::MAX,
};

/// The stored versions, which are also in memory.
const VERSIONS: Limit = Limit {
    name: "the stored services",
    field: "",
    remedy: "stop some of its services, which deletes their versions",
    total: u64::MAX,
    per_team: 48 << 20,
};

/// The size limit of one service's labels as JSON.
const LABEL_BYTES_MAX: u64 = 64 << 10;

/// The size to which one service's versions are trimmed. The masters store no more either.
const HISTORY_BYTES_MAX: u64 = 2 << 20;

/// The stored size of a service without its specifications and generated values.
const SERVICE_BYTES: u64 = 1024;

/// The typical size of the record of one task.
const INSTANCE_BYTES: u64 = 400;

struct Limit {
    /// Completes "its share of".
    name: &'static str,
    field: &'static str,
    /// The action by which a team lowers its usage.
    remedy: &'static str,
    total: u64,
    per_team: u64,
}

impl Limit {
    /// The amount that a team may add. The administrator may use the reserve on its behalf.
    fn room(&self, usage: &Usage, team: &Tenant, uses_reserve: bool) -> u64 {
        let (used, tenant) = (usage.of(team), if uses_reserve { &Tenant::System } else { team });
        let most = share(self.total, tenant, usage.total() - used);
        most.min(self.per_team).saturating_sub(used)
    }

    fn check(&self, usage: &Usage, team: &Tenant, uses_reserve: bool, growth: u64) -> Result<(), Rejection> {
        let room = self.room(usage, team, uses_reserve);
        if growth <= room {
            return Ok(());
        }
        let (name, used) = (self.name, usage.of(team));
        let problem = format!("exceeds the scheduler's limit on {name}: {team} uses {used}, and this adds {growth}");
        let remedy = match growth <= used + room {
            true => self.remedy,
            false => "an administrator can make room by stopping services of other teams",
        };
        let accepted = format!("up to {} for the team; {remedy}", used + room);
        Err(Rejection::new(self.field, problem, accepted))
    }
}

impl Services {
    /// Checks the limits whose usage a specification increases, and reports a refusal to `proffer status`.
    pub(super) fn check_shares(
        &self,
        context: &Context<Message>,
        caller: &Caller,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        let role = spec.role_or(self.roles.own());
        let (team, uses_reserve) = (Tenant::of_role(role), caller.runs_in(ALL));
        let current = self.versions.get(&spec.id).map(|stored| &stored.current.spec);
        let labels = json_bytes(&spec.labels);
        if labels
            > current
                .map_or(0, |current| json_bytes(&current.labels))
                .max(LABEL_BYTES_MAX)
        {
            let accepted = format!("up to {LABEL_BYTES_MAX}; put larger data into `annotations` or `files`");
            return Err(Rejection::new(
                "labels",
                format!("has {labels} bytes as JSON"),
                accepted,
            ));
        }
        let check = |limit: &Limit, usage: &Usage, growth| {
            let checked = limit.check(usage, &team, uses_reserve, growth);
            checked.inspect_err(|refusal| {
                context
                    .publisher()
                    .report_share(&team.name(), limit.name, &refusal.to_string())
            })
        };
        let roles = self.roles_in_use();
        let mut usage = Usage::default();
        roles.iter().for_each(|role| usage.add(&Tenant::of_role(role), 1));
        check(&ROLES, &usage, (!roles.contains(role)).into())?;

        let current = current.filter(|current| Tenant::of_role(current.role_or(self.roles.own())) == team);
        let check_amount = |limit: &Limit, stored: &dyn Fn(&ServiceSpec) -> u64, wanted: u64| match wanted
            .saturating_sub(current.map_or(0, stored))
        {
            0 => Ok(()),
            growth => check(limit, &self.usage(stored), growth),
        };
        check_amount(&SERVICES, &|_| 1, 1)?;
        check_amount(&INSTANCES, &|spec| self.instances(spec), self.instances(spec))?;
        let published = |spec: &ServiceSpec| {
            self.claims
                .index
                .services
                .get(&spec.id)
                .map_or(0, |claims| claims.bytes)
        };
        check_amount(&DISCOVERY, &published, discovery_bytes(spec))?;
        let versions = minimum_bytes(spec, &self.generated_values(&spec.id));
        check_amount(&VERSIONS, &|spec| self.version_bytes(spec), versions)?;
        let state = versions + self.instances(spec) * INSTANCE_BYTES;
        check_amount(&self.state_limit(), &|spec| self.state_bytes(spec), state)
    }

    /// Drops the oldest versions that exceed the team's share, so that a change needs no more room than it was admitted
    /// with.
    pub(super) fn trim_history(&self, versions: &mut Versions) {
        let spec = &versions.current.spec;
        let team = Tenant::of_role(spec.role_or(self.roles.own()));
        let room = VERSIONS.room(&self.usage(&|spec| self.version_bytes(spec)), &team, false);
        let state_room = self
            .state_limit()
            .room(&self.usage(&|spec| self.state_bytes(spec)), &team, false);
        let most = self.version_bytes(spec) + room.min(state_room);
        let least = minimum_bytes(spec, &versions.generated);
        versions.trim_history(most.max(least).min(HISTORY_BYTES_MAX));
    }

    /// The masters' state, which also has the records of tasks.
    fn state_limit(&self) -> Limit {
        Limit {
            total: self.store.capacity(),
            per_team: u64::MAX,
            ..VERSIONS
        }
    }

    fn usage(&self, amount: &dyn Fn(&ServiceSpec) -> u64) -> Usage {
        let mut by_role: BTreeMap<&str, u64> = BTreeMap::new();
        for spec in self.versions.values().map(|stored| &stored.current.spec) {
            *by_role.entry(spec.role_or(self.roles.own())).or_default() += amount(spec);
        }
        let mut usage = Usage::default();
        for (role, amount) in by_role {
            usage.add(&Tenant::of_role(role), amount);
        }
        usage
    }

    fn instances(&self, spec: &ServiceSpec) -> u64 {
        match spec.per_agent {
            true => self.plan.agents().map_or(0, AgentList::count) as u64,
            false => spec.instances_max().into(),
        }
    }

    fn version_bytes(&self, spec: &ServiceSpec) -> u64 {
        self.stored_bytes.get(&spec.id).copied().unwrap_or(0)
    }

    fn state_bytes(&self, spec: &ServiceSpec) -> u64 {
        self.version_bytes(spec) + self.instances(spec) * INSTANCE_BYTES
    }
}

/// The size that a service's versions count as.
pub(super) fn stored_bytes(versions: &Versions) -> u64 {
    json_bytes(versions).max(minimum_bytes(&versions.current.spec, &versions.generated))
}

/// A restart stores the specification a second time, and must never be refused.
fn minimum_bytes(spec: &ServiceSpec, generated: &GeneratedValues) -> u64 {
    2 * json_bytes(spec) + generated.bytes_with(&spec.generated) + SERVICE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_team_is_not_told_to_free_more_than_it_uses() {
        let mut usage = Usage::default();
        usage.add(&Tenant::of_role("a"), ROLES.total);
        let remedy = |team| {
            ROLES
                .check(&usage, &Tenant::of_role(team), false, 1)
                .unwrap_err()
                .accepted
        };
        assert!(remedy("a").ends_with(ROLES.remedy));
        assert!(remedy("b").contains("an administrator"));
    }

    #[test]
    fn generated_values_count_before_they_exist_and_after_their_declaration() {
        let spec = |fields: &str| ServiceSpec::from_yaml(&format!("{{id: db, command: x, {fields}}}")).unwrap();
        let (plain, with_ca) = (spec("mem: 64"), spec("mem: 64, generated: {tls: certificate}"));
        let mut values = GeneratedValues::default();
        let (without, admitted) = (minimum_bytes(&plain, &values), minimum_bytes(&with_ca, &values));
        values.create_missing(&with_ca.generated);
        assert_eq!(minimum_bytes(&with_ca, &values), admitted);
        assert!(minimum_bytes(&plain, &values) >= without + json_bytes(&values));
    }

    #[test]
    fn no_number_of_teams_exhausts_a_limit_of_the_scheduler() {
        for (limit, first_share) in [
            (INSTANCES, 200_000),
            (ROLES, 100),
            (SERVICES, 10_000),
            (DISCOVERY, 7 << 19),
        ] {
            let mut usage = Usage::default();
            for number in 0..50 {
                let team = Tenant::of_role(&format!("team{number}/x"));
                let room = limit.room(&usage, &team, false);
                assert!(if number == 0 {
                    room == first_share
                } else {
                    room > 0 || number > 8
                });
                usage.add(&team, room);
                assert!(limit.check(&usage, &team, false, 1).is_err() && limit.check(&usage, &team, false, 0).is_ok());
            }
            assert!(limit.room(&usage, &Tenant::of_role("late"), true) >= (limit.total / 8).min(limit.per_team));
        }
    }
}
