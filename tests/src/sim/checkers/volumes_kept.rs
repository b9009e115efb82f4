//! Checker: a persistent volume whose creation was confirmed keeps its data until it is destroyed on request or its
//! agent is gone.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1::AgentId;

use super::Violation;
use crate::sim::agent::Agent;
use crate::sim::volumes::VolumeOperation;

const NAME: &str = "volumes_kept";

#[derive(Debug, Default)]
pub(crate) struct VolumesKept {
    kept: BTreeMap<String, AgentId>,
    unwanted: BTreeSet<String>,
    done: u64,
}

impl VolumesKept {
    /// Records an operation that a framework sends.
    pub(crate) fn asked(&mut self, asked: &VolumeOperation) {
        if let VolumeOperation::Destroy(id) = asked {
            self.kept.remove(id);
            self.unwanted.insert(id.clone());
        }
    }

    /// Checks an operation that is reported as finished.
    pub(crate) fn finished(
        &mut self,
        asked: &VolumeOperation,
        agent: &AgentId,
        agents: &[Agent],
    ) -> Result<(), Violation> {
        self.done += 1;
        let here = agents.iter().find(|model| model.id.as_ref() == Some(agent));
        match asked {
            VolumeOperation::Create(id) if !self.unwanted.contains(id) => {
                self.kept.insert(id.clone(), agent.clone());
                self.finish(agents)
            }
            VolumeOperation::Destroy(id) if here.is_some_and(|model| model.has_volume(id)) => {
                let what = format!("the volume {id} is destroyed, and still on agent {agent}");
                Err(Violation::new(NAME, what))
            }
            _ => Ok(()),
        }
    }

    /// Checks an agent's removal of volume data.
    pub(crate) fn removed(&self, id: &str) -> Result<(), Violation> {
        if self.unwanted.contains(id) {
            return Ok(());
        }
        let what = format!("the data of the volume {id} is removed, which nobody asked for");
        Err(Violation::new(NAME, what))
    }

    /// Final check: every volume is on its agent.
    pub(crate) fn finish(&self, agents: &[Agent]) -> Result<(), Violation> {
        for (id, agent) in &self.kept {
            let here = agents.iter().find(|model| model.id.as_ref() == Some(agent));
            if here.is_some_and(|model| !model.has_volume(id)) {
                return Err(Violation::new(NAME, format!("the volume {id} is not on agent {agent}")));
            }
        }
        Ok(())
    }

    pub(crate) fn count(&self) -> u64 {
        self.done
    }
}
