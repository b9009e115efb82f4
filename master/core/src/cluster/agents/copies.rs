//! Detection of copies of an agent's work directory, such as a cloned disk or an old snapshot.
//!
//! A copy has the agent's id and certificate, and stale volumes. Each start of an agent process adds a random id to its
//! journal, so the histories of two copies diverge. A directory is refused in these cases:
//! - It lacks the start that registered last.
//! - The connected process responds to a ping after the attempt, so both run.
//! - It was refused before. The agent journals that, so it holds over reboots, elections and restores.
//!
//! A new journal has no history, and replaces the previous one. That is how an operator chooses a copy.

use proffer_proto::internal::link;

use super::disconnection;
use crate::state::agent::{Agent, Phase, Process, Rival};
use crate::state::step::Step;

/// The number of rivals that are remembered. Many machines may be started from one disk image.
const RIVALS_MAX: usize = 64;
const REMEDIES: &str = "To join as a new agent, stop this agent and move its work directory aside. If this machine has \
    the data to keep, stop both agents, move only the file `journal` aside here, and start this agent";

pub(super) enum Verdict {
    Admit,
    /// Another process is connected under this id, or its connection is dead. The agent must try again.
    Undecided,
    /// The message for the agent.
    Refuse(String),
}

pub(super) fn process_of(register: &link::Register) -> Process {
    Process {
        boot_id: register.boot_id.clone(),
        start: register.starts.as_ref().and_then(|starts| starts.ids.last().copied()),
    }
}

/// Returns the message for a work directory that was refused before.
pub(super) fn earlier_refusal(register: &link::Register) -> Option<String> {
    let is_copy = register.starts.as_ref().is_some_and(link::Starts::is_copy);
    is_copy.then(|| format!("this work directory was refused, because another machine has a copy of it. {REMEDIES}"))
}

/// Decides whether a registration comes from the work directory of this agent or from a copy.
pub(super) fn check(agent: &mut Agent, step: &mut Step<'_>, register: &link::Register) -> Verdict {
    let (id, process) = (&agent.id, process_of(register));
    let latest = step.registry.agents.get(id).and_then(|stored| stored.start);
    if let (Some(starts), Some(latest)) = (&register.starts, latest)
        && !starts.is_new()
        && !starts.ids.contains(&latest)
    {
        return Verdict::Refuse(format!(
            "agent {id} has registered from another copy of this work directory since this one was last used. {REMEDIES}"
        ));
    }
    let is_same = agent.process == process || agent.process.boot_id.is_none() || process.boot_id.is_none();
    let (Phase::Attached(link), false) = (&mut agent.phase, is_same) else {
        return Verdict::Admit;
    };
    match link.rivals.iter().find(|rival| rival.process == process) {
        Some(rival) if rival.ping <= link.answered => Verdict::Refuse(format!(
            "this work directory is a copy of agent {id}, which runs at {}. {REMEDIES}",
            agent.address
        )),
        Some(_) => Verdict::Undecided,
        None => {
            disconnection::send_ping(link, step);
            link.rivals.truncate(RIVALS_MAX - 1);
            let ping = link.sequence;
            link.rivals.insert(0, Rival { process, ping });
            Verdict::Undecided
        }
    }
}
