//! Subscription to the roles that jobs use, and rotation of offers among them.

use std::collections::{BTreeSet, VecDeque};

use proffer_sdk::{Context, Framework};

use super::event_loop::{Message, Streaming};
use super::record::Millis;

/// If several roles wait for offers, each gets them for this long before the next role does.
const TIME_SLICE_MS: Millis = 1_500;
/// The pause between two roles, in which other frameworks get the offers.
const PAUSE_MS: Millis = 400;

impl Streaming {
    /// The roles of the jobs that have not ended, and of the tasks that clean up after ended jobs.
    fn roles_in_use(&self) -> BTreeSet<String> {
        let running = self.jobs.values().filter(|job| !job.has_ended());
        let cleanups = self.cleanups.iter().map(|cleanup| &cleanup.spec);
        let specs = running.map(|job| job.record().spec()).chain(cleanups);
        specs.map(|spec| spec.role_or(&self.config.role).to_owned()).collect()
    }

    /// Returns the framework description for a SUBSCRIBE call, with the roles that are in use.
    pub(super) fn framework_for_subscribe(&mut self) -> Framework {
        let in_use = self.roles_in_use();
        self.roles.reset(in_use.iter().map(String::as_str))
    }

    /// Prepares the next SUBSCRIBE after a disconnection.
    pub(super) fn reset_roles(&mut self, context: &mut Context<Message>) {
        let description = self.framework_for_subscribe();
        self.update_framework_info(context, description);
    }

    /// Subscribes to the roles that are in use and that the scheduler's credential permits, and unsubscribes from all
    /// others.
    pub(super) async fn update_roles(&mut self, context: &mut Context<Message>) {
        let in_use = self.roles_in_use();
        if let Some(description) = self.roles.update(context, in_use).await {
            self.update_framework_info(context, description);
        }
    }

    /// Sends the new description to the master. All roles are then suppressed until a job asks for offers.
    fn update_framework_info(&mut self, context: &mut Context<Message>, description: Framework) {
        context.update_framework(description);
        context.suppress();
        self.offered_role = None;
    }

    /// Returns the reason why the framework cannot subscribe to a role, with the command that grants the missing
    /// permission.
    pub(super) fn missing_grant_reason(&self, role: &str) -> Option<String> {
        let forbidden = self.roles.check(role).err()?;
        Some(format!("the scheduler's missing permission: {forbidden}"))
    }
}

/// Round robin among the roles whose jobs wait for offers.
///
/// An offer is for one role, and the scheduler holds offers until they suffice for a whole job. If all roles got offers
/// at once, each would hold a part of the agents. A job that can never fit would then withhold offers from jobs that
/// could.
#[derive(Debug, Default)]
pub(super) struct RoleRotation {
    queue: VecDeque<String>,
    /// The role that gets offers, and since when.
    current: Option<(String, Millis)>,
    paused_until: Millis,
}

impl RoleRotation {
    /// Returns the role that gets offers now. A role that has just begun to wait goes to the front of the queue.
    pub(super) fn role(&mut self, now: Millis, waiting: &BTreeSet<String>) -> Option<String> {
        self.queue.retain(|role| waiting.contains(role));
        for role in waiting {
            if !self.queue.contains(role) {
                self.queue.push_front(role.clone());
            }
        }
        match self.current.take().filter(|(role, _)| waiting.contains(role)) {
            Some((_, since)) if waiting.len() > 1 && now >= since + TIME_SLICE_MS => self.paused_until = now + PAUSE_MS,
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
    fn waiting_roles_rotate_with_pauses_and_a_single_role_is_never_paused() {
        let mut rotation = RoleRotation::default();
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
            assert_eq!(rotation.role(now, &waiting).unwrap_or_default(), expected, "at {now}");
        }
    }
}
