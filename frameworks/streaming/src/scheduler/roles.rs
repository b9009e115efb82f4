//! The roles of the framework: those that its jobs need and its credential has, and the one that gets offers.

use std::collections::{BTreeSet, VecDeque};

use proffer_sdk::Context;
use proffer_sdk::proto::access::Right;

use super::framework::{Message, Streaming};
use super::record::Millis;

/// The interval at which the scheduler checks whether a missing role has been granted.
const RECHECK_MS: Millis = 2_000;
/// The time for which one of several waiting roles gets offers.
const TURN_MS: Millis = 1_500;
/// The pause between two turns, in which other frameworks get the offers.
const PAUSE_MS: Millis = 400;

impl Streaming {
    /// Subscribes to the roles of the jobs that have not ended, as far as the scheduler's credential has them.
    pub(super) async fn update_roles(&mut self, context: &mut Context<Message>) {
        let running = self.jobs.values().filter(|job| !job.has_ended());
        let cleanups = self.cleanups.iter().map(|cleanup| &cleanup.spec);
        let specs = running.map(|job| job.record().spec()).chain(cleanups);
        let needed = specs.map(|spec| spec.role_or(&self.config.role).to_owned());
        let mut roles: BTreeSet<String> = needed.collect();
        if !roles.is_subset(&self.roles) && self.now() >= self.recheck_at {
            if let Err(error) = self.refresh_permissions().await {
                tracing::warn!(%error, "cannot ask the masters for the scheduler's permissions");
            }
            // Older masters refuse an update that does not name the user that they have filled in.
            if let Ok(user) = self.framework_user(context.framework_id().cloned()).await {
                self.framework = self.framework.clone().user(user);
            }
            self.recheck_at = self.now() + RECHECK_MS;
        }
        roles.retain(|role| self.permissions.as_ref().is_some_and(|own| own.runs_in(role)));
        self.set_roles(context, roles);
    }

    /// Falls back to the default role. The masters close the subscription when one of its roles is revoked, and refuse the next
    /// one if it names that role.
    pub(super) fn reset_roles(&mut self, context: &mut Context<Message>) {
        self.set_roles(context, BTreeSet::new());
        self.recheck_at = 0;
        if self.offered_role.take().is_some() {
            context.suppress();
        }
    }

    /// The reason why the framework is not subscribed to a role, with the command that grants it.
    pub(super) fn missing_grant(&self, role: &str) -> Option<String> {
        let refusal = self.permissions.as_ref()?.require(Right::Run, role).err()?;
        Some(format!("a permission of the scheduler: {refusal}"))
    }

    fn set_roles(&mut self, context: &mut Context<Message>, mut roles: BTreeSet<String>) {
        roles.insert(self.config.role.clone());
        if roles == self.roles {
            return;
        }
        let added: Vec<String> = roles.difference(&self.roles).cloned().collect();
        self.roles = roles;
        context.update_framework(self.framework.clone().roles(self.roles.iter().cloned()));
        if !added.is_empty() {
            context.suppress_roles(added);
        }
    }
}

/// Round robin among the roles whose jobs wait for offers.
///
/// An offer serves one role, and the scheduler holds offers to collect room for a whole job. If all roles got offers at once, they
/// would split the agents, and jobs that fit nowhere would keep the offers from jobs that fit.
#[derive(Debug, Default)]
pub(super) struct Turns {
    queue: VecDeque<String>,
    /// The role that has the turn, and the start of the turn.
    current: Option<(String, Millis)>,
    paused_until: Millis,
}

impl Turns {
    /// Returns the role that gets offers now. A role that begins to wait is next.
    pub(super) fn role(&mut self, now: Millis, waiting: &BTreeSet<String>) -> Option<String> {
        self.queue.retain(|role| waiting.contains(role));
        for role in waiting {
            if !self.queue.contains(role) {
                self.queue.push_front(role.clone());
            }
        }
        match self.current.take().filter(|(role, _)| waiting.contains(role)) {
            Some((_, since)) if waiting.len() > 1 && now >= since + TURN_MS => self.paused_until = now + PAUSE_MS,
            Some(current) => self.current = Some(current),
            None if now < self.paused_until => {}
            None => {
                self.current = self.queue.pop_front().map(|role| (role, now));
                self.queue.extend(self.current.iter().map(|(role, _)| role.clone()));
            }
        }
        self.current.as_ref().map(|(role, _)| role.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_roles_take_turns_with_pauses_and_a_single_role_keeps_its_turn() {
        let mut turns = Turns::default();
        let script = [
            (0, "a", "a"),
            (9_000, "a", "a"),
            (9_100, "a b", ""),
            (9_500, "a b", "b"),
            (10_900, "a b c", "b"),
            (11_000, "a b c", ""),
            (11_400, "a b c", "c"),
            (11_500, "a b", "a"),
            (11_600, "", ""),
        ];
        for (now, waiting, expected) in script {
            let waiting = waiting.split_whitespace().map(str::to_owned).collect();
            assert_eq!(turns.role(now, &waiting).unwrap_or_default(), expected, "at {now}");
        }
    }
}
