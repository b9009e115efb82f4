//! Simulated containers. They survive an agent restart, but not a power failure.

use std::collections::BTreeMap;

use proffer_agent::core::LaunchRequest;
use proffer_agent::spec::{ContainerId, Exit, Recovered};
use proffer_proto::v1::{FrameworkId, TaskId};

use crate::sim::wire::{self, TaskKey};

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

#[derive(Debug, Default)]
pub(super) struct Containers {
    all: BTreeMap<ContainerId, Container>,
    pids: u32,
}

#[derive(Debug)]
pub(super) struct Container {
    pub(super) order: Box<LaunchRequest>,
    phase: Phase,
    /// True if the agent is notified when it exits.
    is_watched: bool,
}

#[derive(Debug, Clone)]
#[allow(clippy::large_enum_variant, reason = "a simulation has few containers")]
enum Phase {
    /// The program starts once preparation is done and the launch is journaled.
    Preparing {
        is_prepared: bool,
        is_recorded: bool,
    },
    Running {
        pid: u32,
    },
    Ended(Exit),
}

/// A normal exit.
pub(crate) fn exited(code: i32) -> Exit {
    Exit {
        code: Some(code),
        ..Exit::default()
    }
}

/// An exit by SIGTERM, or by SIGKILL if forced.
pub(super) fn signalled(by_force: bool) -> Exit {
    Exit {
        signal: Some(if by_force { SIGKILL } else { SIGTERM }),
        ..Exit::default()
    }
}

impl Container {
    pub(super) fn key(&self) -> TaskKey {
        let framework = self.order.framework.id.clone();
        (framework.unwrap_or_default(), self.order.task.task_id.clone())
    }

    fn runs(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
    }
}

impl Containers {
    pub(super) fn prepare(&mut self, order: Box<LaunchRequest>) {
        let container = Container {
            phase: Phase::Preparing {
                is_prepared: false,
                is_recorded: false,
            },
            is_watched: false,
            order,
        };
        self.all.insert(container.order.container.clone(), container);
    }

    /// Marks preparation as done. Returns the container if its program starts now.
    pub(super) fn prepared(&mut self, id: &ContainerId) -> Option<&Container> {
        if let Phase::Preparing { is_prepared, .. } = &mut self.all.get_mut(id)?.phase {
            *is_prepared = true;
        }
        self.start(id)
    }

    /// Marks the launch as journaled. Returns the container if its program starts now.
    pub(super) fn recorded(&mut self, id: &ContainerId) -> Option<&Container> {
        if let Phase::Preparing { is_recorded, .. } = &mut self.all.get_mut(id)?.phase {
            *is_recorded = true;
        }
        self.start(id)
    }

    fn start(&mut self, id: &ContainerId) -> Option<&Container> {
        let own = self.all.get(id)?;
        let is_ready = matches!(
            own.phase,
            Phase::Preparing {
                is_prepared: true,
                is_recorded: true
            }
        );
        if !is_ready {
            return None;
        }
        self.pids += 1;
        let own = self.all.get_mut(id)?;
        own.phase = Phase::Running { pid: self.pids };
        Some(own)
    }

    /// Returns a port of this container that another program has bound, if any.
    pub(super) fn port_taken(&self, id: &ContainerId) -> Option<u64> {
        let port = wire::first_port(&self.all.get(id)?.order.task.resources)?;
        let others = self.all.iter().filter(|(other, own)| *other != id && own.runs());
        let mut ports = others.filter_map(|(_, own)| wire::first_port(&own.order.task.resources));
        ports.any(|other| other == port).then_some(port)
    }

    /// Removes a container whose launch was cancelled. Returns false if its program already runs.
    pub(super) fn give_up(&mut self, id: &ContainerId) -> bool {
        let prepares = |container: &Container| matches!(container.phase, Phase::Preparing { .. });
        let given_up = self.all.get(id).is_some_and(prepares);
        if given_up {
            self.all.remove(id);
        }
        given_up
    }

    /// Its main process, while it runs.
    pub(super) fn pid(&self, id: &ContainerId) -> Option<u32> {
        match self.all.get(id)?.phase {
            Phase::Running { pid } => Some(pid),
            _ => None,
        }
    }

    /// Terminates its program, if it runs. Returns true if the agent is notified.
    pub(super) fn end(&mut self, id: &ContainerId, exit: Exit) -> bool {
        let Some(own) = self.all.get_mut(id).filter(|own| own.runs()) else {
            return false;
        };
        own.phase = Phase::Ended(exit);
        own.is_watched
    }

    /// Subscribes the agent to the container's exit. Returns true if it has already exited.
    pub(super) fn watch(&mut self, id: &ContainerId) -> bool {
        let Some(own) = self.all.get_mut(id) else { return false };
        own.is_watched = true;
        matches!(own.phase, Phase::Ended(_))
    }

    pub(super) fn exit(&self, id: &ContainerId) -> Option<Exit> {
        match &self.all.get(id)?.phase {
            Phase::Ended(exit) => Some(exit.clone()),
            _ => None,
        }
    }

    pub(super) fn get(&self, id: &ContainerId) -> Option<&Container> {
        self.all.get(id)
    }

    pub(super) fn release(&mut self, id: &ContainerId) {
        self.all.remove(id);
    }

    /// Handles the agent's exit: clears all watches, and removes containers that never started.
    pub(super) fn agent_ended(&mut self) {
        self.all.retain(|_, own| !matches!(own.phase, Phase::Preparing { .. }));
        self.all.values_mut().for_each(|own| own.is_watched = false);
    }

    pub(super) fn power_lost(&mut self) {
        self.all.clear();
    }

    /// The state in which a restarted agent finds its known containers.
    pub(super) fn recover(&mut self, known: &[ContainerId]) -> Vec<(ContainerId, Recovered)> {
        self.all.retain(|id, own| {
            let is_known = known.contains(id);
            assert!(is_known || !own.runs(), "{id} runs, and the journal does not know it");
            is_known
        });
        let found = |id: &ContainerId| match self.all.get(id).map(|own| &own.phase) {
            Some(Phase::Running { pid }) => Recovered::Running { pid: *pid },
            Some(Phase::Ended(exit)) => Recovered::Exited(exit.clone()),
            Some(Phase::Preparing { .. }) | None => Recovered::Unknown,
        };
        known.iter().map(|id| (id.clone(), found(id))).collect()
    }

    pub(super) fn runs(&self, key: &TaskKey) -> bool {
        let (framework, task): (&FrameworkId, &TaskId) = (&key.0, &key.1);
        self.all.values().any(|own| {
            own.runs() && own.order.task.task_id == *task && own.order.framework.id.as_ref() == Some(framework)
        })
    }
}
