//! Agents of which nothing is heard, and what is concluded from that.
//!
//! One silent agent has most likely failed: what it has is looked for elsewhere. Where *most* agents with instances fall silent at once, it
//! is more likely that the masters cannot hear them, while clients can. That is an *outage*: what was known stays known, and nothing is
//! replaced until the others had time to come back. Life of an outage:
//!
//! ```text
//!           most are silent                   most are heard of                 SETTLE later
//!  (none) -----------------> waits for them ------------------> lets them come -------------> (none)
//!                                 |
//!                                 | HOLD later, where some agent could take replacements
//!                                 v
//!                             replaces
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use super::Millis;

/// So long silent agents are waited for in an outage while another one could take their instances.
pub const HOLD: Millis = 30_000;

/// So long the other agents may take to come back when most have.
pub const SETTLE: Millis = 10_000;

/// So long an agent that was given up counts among those that fell silent at once.
const AT_ONCE: Millis = 30_000;

/// For so long after a silence an agent gets new instances only where no other one has room.
const DISTRUST: Millis = 30_000;

/// What is heard of the agents that have instances.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// The agents of which the masters hear nothing.
    pub away: BTreeSet<String>,
    /// Those where no instance answers either.
    pub silent: BTreeSet<String>,
    /// Those whose instances answer, although the masters hear nothing of them.
    pub answering: BTreeSet<String>,
    /// Whether the masters hear of any agent.
    pub any: bool,
}

/// Most agents with instances are silent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outage {
    /// Since when, in milliseconds since the epoch.
    pub since_ms: Millis,
    /// How many agents with instances are silent.
    pub silent: u32,
    /// How many agents have instances.
    pub agents: u32,
}

/// What services have to know of silent agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Silence {
    /// Agents where nothing answers, with the time since when.
    pub(super) silent: BTreeMap<String, Millis>,
    /// Agents that answer although they count as unreachable.
    pub(super) answering: BTreeSet<String>,
    /// Before this nothing on a silent agent is given up.
    pub(super) hold: Option<Millis>,
    /// Whether there is an outage.
    pub(super) outage: bool,
}

impl Silence {
    /// The first moment from a time on at which an instance may be given up; none as long as nobody could replace it.
    pub(super) fn not_before(&self, time: Millis) -> Option<Millis> {
        let time = time.max(self.hold.unwrap_or_default());
        (time != Millis::MAX).then_some(time)
    }
}

/// All that is known of silent agents.
#[derive(Clone, Debug, Default)]
pub(super) struct Listener {
    heard: Heard,
    /// Agents that are unreachable for the masters, since when.
    unreachable: BTreeMap<String, Millis>,
    /// When agents were silent last that are heard of again.
    distrusted: BTreeMap<String, Millis>,
    outage: Option<Outage>,
    /// Since when some agent could take replacements during the outage.
    replaceable: Option<Millis>,
    /// When the outage is over, as most agents are heard of.
    settles: Option<Millis>,
    known: Arc<Silence>,
}

impl Listener {
    /// What services have to know.
    pub(super) fn known(&self) -> &Arc<Silence> {
        &self.known
    }

    pub(super) fn outage(&self) -> Option<&Outage> {
        self.outage.as_ref()
    }

    /// Whether new instances are to go elsewhere while there is a choice.
    pub(super) fn is_suspect(&self, now: Millis, agent_id: &str) -> bool {
        let silent = self.known.silent.contains_key(agent_id) || self.heard.away.contains(agent_id);
        let until = self.distrusted.get(agent_id).map(|since| since + DISTRUST);
        silent || until.is_some_and(|until| now < until)
    }

    /// The agents are listened to again and again: this is what was heard last.
    pub(super) fn hear(&mut self, now: Millis, heard: Heard) {
        let again = self.heard.away.difference(&heard.away);
        self.distrusted.retain(|_, since| now < *since + DISTRUST);
        self.distrusted.extend(again.map(|agent| (agent.clone(), now)));
        self.unreachable.retain(|agent, _| heard.away.contains(agent));
        self.heard = heard;
    }

    /// The masters have given an agent up. Tells whether that is news.
    pub(super) fn lose(&mut self, now: Millis, agent_id: &str) -> bool {
        let known = self.unreachable.insert(agent_id.to_owned(), now).is_some();
        !known && !self.heard.away.contains(agent_id)
    }

    /// Something is heard of a task on an agent. Tells whether that is news.
    pub(super) fn returns(&mut self, now: Millis, agent_id: &str) -> bool {
        let returns = self.unreachable.remove(agent_id).is_some();
        if returns {
            self.distrusted.insert(agent_id.to_owned(), now);
            self.heard.away.remove(agent_id);
            self.heard.silent.remove(agent_id);
        }
        returns
    }

    /// Excludes an outage of the scheduler from the time for which agents are waited for.
    pub(super) fn postpone(&mut self, gap: Millis) {
        for time in [&mut self.replaceable, &mut self.settles].into_iter().flatten() {
            *time += gap;
        }
    }

    /// When time alone changes something.
    pub(super) fn wake_at(&self) -> Option<Millis> {
        self.settles
    }

    /// Draws the conclusions; `with_instances` are the agents that have some. Tells whether they are others than before.
    pub(super) fn conclude(&mut self, now: Millis, with_instances: &BTreeSet<&str>) -> bool {
        let lately = |since: &Millis| now < since + AT_ONCE;
        let lost = self.unreachable.iter();
        let lost = lost.filter(|(agent, since)| with_instances.contains(agent.as_str()) || lately(since));
        let away = self.heard.away.iter().map(String::as_str);
        let away: BTreeSet<&str> = away
            .filter(|agent| with_instances.contains(agent))
            .chain(lost.map(|(agent, _)| agent.as_str()))
            .collect();
        let agents = away.union(with_instances).count();
        // One agent alone may well have failed, unless there is no other one at all.
        let enough = away.len() > 1 || self.heard.away.len() == 1 && !self.heard.any;
        let most = enough && 2 * away.len() > agents;
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        if most {
            let since_ms = self.outage.as_ref().map_or(now, |outage| outage.since_ms);
            self.outage = Some(Outage {
                since_ms,
                silent: count(away.len()),
                agents: count(agents),
            });
            self.settles = None;
            // Where nobody listens for the masters it is not known that there is no other agent.
            let nobody = !self.heard.any && !self.heard.away.is_empty();
            self.replaceable = (!nobody).then(|| self.replaceable.unwrap_or(now));
        } else if let Some(outage) = &mut self.outage {
            (outage.silent, outage.agents) = (count(away.len()), count(agents));
            let settles = *self.settles.get_or_insert(now + SETTLE);
            if away.is_empty() || now >= settles {
                (self.outage, self.settles, self.replaceable) = (None, None, None);
            }
        }
        let hold = self.outage.as_ref().map(|_| match (self.settles, self.replaceable) {
            (Some(settles), _) => settles,
            (None, Some(since)) => since + HOLD,
            (None, None) => Millis::MAX,
        });
        let since = |agent: &String| self.known.silent.get(agent).copied().unwrap_or(now);
        let known = Silence {
            silent: self
                .heard
                .silent
                .iter()
                .map(|agent| (agent.clone(), since(agent)))
                .collect(),
            answering: self.heard.answering.clone(),
            hold,
            outage: self.outage.is_some(),
        };
        let changed = known != *self.known;
        if changed {
            self.known = Arc::new(known);
        }
        changed
    }
}

#[cfg(test)]
mod tests;
