//! The agents of the overload: real cores, with journals and containers that take no time.

use std::time::Duration;

use proffer_agent::core::{Core, Effect, Input as AgentInput, Settings, Timeouts};
use proffer_agent::spec::Exit;
use proffer_agent::storage::checkpoint::state::SavedState;
use proffer_master_core::{ConnectionId, Input};
use proffer_proto::internal::link::{AgentMessage, agent_message};
use proffer_proto::v1::AgentInfo;

use super::{Event, LIFE_MS, TASKS_PER_AGENT, World};
use crate::sim::agent::{Counter, NANOSECONDS, clock};
use crate::sim::wire;

pub(super) fn new_core(agent: usize) -> Core {
    let settings = Settings {
        agent: AgentInfo {
            hostname: format!("host-{agent}"),
            resources: vec![wire::scalar("cpus", TASKS_PER_AGENT as f64)],
            ..AgentInfo::default()
        },
        address: std::net::Ipv4Addr::LOCALHOST.into(),
        boot_id: "boot".to_owned(),
        kill_grace: Duration::ZERO,
        executors: Timeouts::default(),
    };
    let ids = Box::new(Counter::new(agent, 0));
    Core::recover(settings, ids, SavedState::default(), &mut Vec::new()).0
}

impl World {
    /// Opens the agent's only stream, which has the agent's number.
    pub(super) fn connect_agent(&mut self, agent: usize, is_old: bool) {
        self.step_agent(agent, AgentInput::Connected(agent as u64));
        if !is_old {
            self.step_agent(agent, AgentInput::MasterRetriesUpdates(agent as u64));
        }
    }

    pub(super) fn step_agent(&mut self, agent: usize, input: AgentInput) {
        let (core, mut effects) = (&mut self.agents[agent], Vec::new());
        let previous_wakeup = core.next_wakeup();
        core.step(clock(self.now), input, &mut effects);
        if let Some(at) = core.next_wakeup().filter(|at| Some(*at) != previous_wakeup) {
            self.schedule(at.0.div_ceil(NANOSECONDS), agent, AgentInput::Tick);
        }
        for effect in effects {
            match effect {
                Effect::Send(session, message) => self.agent_sends(ConnectionId(session), message),
                Effect::Launch(request) => {
                    self.schedule(self.now, agent, AgentInput::Launched(request.container, Ok(1)))
                }
                Effect::Watch(container) => {
                    let at = self.now + self.rng.range(LIFE_MS / 2, LIFE_MS * 3 / 2);
                    let exit = Exit {
                        code: Some(0),
                        ..Exit::default()
                    };
                    self.schedule(at, agent, AgentInput::Exited(container, exit));
                }
                _ => {}
            }
        }
    }

    fn schedule(&mut self, at: u64, agent: usize, input: AgentInput) {
        self.events.add(at, Event::ToAgent(agent, Box::new(input)));
    }

    fn agent_sends(&mut self, connection: ConnectionId, message: AgentMessage) {
        self.send_to_master(match message.body {
            Some(agent_message::Body::Register(register)) => Input::AgentRegister {
                connection,
                register: Box::new(register),
                address: "127.0.0.1:5051".to_owned(),
                credential: None,
            },
            _ => Input::AgentMessage {
                connection,
                message: Box::new(message),
            },
        });
    }
}
