//! The containers of a machine. They outlive the agent, not the machine.

use std::collections::BTreeMap;

use proffer_agent::core::LaunchOrder;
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
    pub(super) order: Box<LaunchOrder>,
    phase: Phase,
    /// The agent hears when it ends.
    is_watched: bool,
}

#[derive(Debug, Clone)]
enum Phase {
    /// The program starts when all it needs is there, and its launch is in the journal.
    Preparing {
        is_prepared: bool,
        is_recorded: bool,
    },
    Running {
        pid: u32,
    },
    Ended(Exit),
}

/// How programs end.
pub(crate) fn exited(code: i32) -> Exit {
    Exit {
        code: Some(code),
        ..Exit::default()
    }
}

/// Asked to, or by force.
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
    pub(super) fn prepare(&mut self, order: Box<LaunchOrder>) {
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

    /// All that it needs is there. The container, if its program starts now.
    pub(super) fn prepared(&mut self, id: &ContainerId) -> Option<&Container> {
        if let Phase::Preparing { is_prepared, .. } = &mut self.all.get_mut(id)?.phase {
            *is_prepared = true;
        }
        self.start(id)
    }

    /// Its launch is in the journal. The container, if its program starts now.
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

    /// What the kernel would refuse: a port that another program has. The port, if there is one.
    pub(super) fn port_taken(&self, id: &ContainerId) -> Option<u64> {
        let port = wire::first_port(&self.all.get(id)?.order.task.resources)?;
        let others = self.all.iter().filter(|(other, own)| *other != id && own.runs());
        let mut ports = others.filter_map(|(_, own)| wire::first_port(&own.order.task.resources));
        ports.any(|other| other == port).then_some(port)
    }

    /// Nothing is left of a container whose launch was given up. False where its program runs already.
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

    /// Its program ends, if it runs. True if the agent hears that.
    pub(super) fn end(&mut self, id: &ContainerId, exit: Exit) -> bool {
        let Some(own) = self.all.get_mut(id).filter(|own| own.runs()) else {
            return false;
        };
        own.phase = Phase::Ended(exit);
        own.is_watched
    }

    /// The agent wants to hear when it ends. True if it has.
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

    /// The agent's process is gone: nobody watches, and what was only prepared goes.
    pub(super) fn agent_ended(&mut self) {
        self.all.retain(|_, own| !matches!(own.phase, Phase::Preparing { .. }));
        self.all.values_mut().for_each(|own| own.is_watched = false);
    }

    pub(super) fn power_lost(&mut self) {
        self.all.clear();
    }

    /// What a new agent process finds of those that it knows.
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
