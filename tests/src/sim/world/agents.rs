//! Event handling for simulated agents: connections, message delivery and their actions.

use proffer_master_core::{ConnectionId, Input};
use proffer_proto::internal::link::{AgentMessage, MasterMessage, agent_message, master_message};
use proffer_proto::v1::TaskInfo;

use super::links::{LinkEnd, Phase};
use super::*;
use crate::sim::agent::{AgentAction, AgentInput};
use crate::sim::trace_text::brief;

impl World {
    pub(super) fn agent_connect(&mut self, agent: usize) -> Step {
        let model = &self.agents[agent];
        if !model.is_up() || model.connection.is_some() {
            return Ok(());
        }
        let target = model.target;
        if let Some((next, delay)) = self.look_on(target) {
            self.agents[agent].target = next;
            self.after(delay, Event::AgentConnect { agent });
            return Ok(());
        }
        let connection = ConnectionId(self.open_link(LinkEnd::Agent(agent), target));
        self.agents[agent].connection = Some(connection);
        self.agent_steps(agent, AgentInput::Connected(connection.0))?;
        if self.features.old_agents && agent.is_multiple_of(2) {
            return Ok(());
        }
        self.agent_steps(agent, AgentInput::MasterRetriesUpdates(connection.0))
    }

    pub(super) fn agent_notices(&mut self, agent: usize, connection: ConnectionId) -> Step {
        if self.agents[agent].connection != Some(connection) {
            return Ok(());
        }
        self.note(format_args!("agent {agent} lost {connection}"));
        self.agents[agent].connection = None;
        let delay = self.rng.range(10, 500);
        self.after(delay, Event::AgentConnect { agent });
        self.agent_steps(agent, AgentInput::Disconnected(connection.0))
    }

    fn agent_steps(&mut self, agent: usize, input: AgentInput) -> Step {
        let mut actions = Vec::new();
        self.agents[agent].step(self.now, input, &mut self.rng, &mut actions);
        self.agent_actions(agent, actions)
    }

    pub(super) fn agent_start(&mut self, agent: usize) -> Step {
        self.note(format_args!("agent {agent} starts"));
        let mut actions = Vec::new();
        self.agents[agent].start(self.now, &mut self.rng, &mut actions);
        self.agent_actions(agent, actions)?;
        self.agent_connect(agent)
    }

    pub(super) fn agent_happens(&mut self, agent: usize, event: AgentEvent) -> Step {
        let mut actions = Vec::new();
        self.agents[agent].happens(self.now, event, &mut self.rng, &mut actions);
        self.agent_actions(agent, actions)
    }

    pub(super) fn deliver_to_agent(&mut self, agent: usize, connection: ConnectionId, message: MasterMessage) -> Step {
        if !self.agents[agent].is_up() || self.agents[agent].connection != Some(connection) {
            return Ok(());
        }
        let link = self.links.get(&connection.0);
        let Some(body) = &message.body else { return Ok(()) };
        if link.is_none_or(|link| link.phase == Phase::Broken) {
            return Ok(());
        }
        self.note(format_args!("agent {agent} <- {}", brief(body)));
        if let master_message::Body::Launch(launch) = body {
            if launch.group() {
                self.report.grouped += launch.tasks.len() as u64;
            } else if launch.executor.is_some() {
                self.report.entrusted += launch.tasks.len() as u64;
            }
            let lent = |info: &&TaskInfo| info.resources.iter().any(|resource| resource.revocable.is_some());
            for info in launch.tasks.iter().filter(lent) {
                let framework = launch.framework.id.clone().unwrap_or_default();
                self.no_task_lost.lent((framework, info.task_id.clone()));
            }
        }
        if let master_message::Body::Kill(kill) = body {
            let key = (kill.framework_id.clone(), kill.task_id.clone());
            match kill.drain.is_some() {
                true => self.no_task_lost.drain_told(self.agents[agent].id.as_ref(), &key)?,
                false => self.no_task_lost.kill_told(&key)?,
            }
        }
        let mut actions = Vec::new();
        self.agents[agent].hear(self.now, connection, message, &mut self.rng, &mut actions);
        self.agent_actions(agent, actions)
    }

    pub(super) fn agent_actions(&mut self, agent: usize, actions: Vec<AgentAction>) -> Step {
        for action in actions {
            match action {
                AgentAction::Send(session, message) => self.agent_sends(agent, session, message),
                AgentAction::Close(session) => {
                    self.break_link(session);
                    self.agent_notices(agent, ConnectionId(session))?;
                }
                AgentAction::Started(key) => {
                    self.note(format_args!("agent {agent} starts {} of {}", key.1, key.0));
                    self.offers.started(&key)?;
                    self.no_task_twice.started(&key)?;
                    self.no_task_lost.started(&key)?;
                }
                AgentAction::PortTaken(key, port) => {
                    let what = format!(
                        "port {port} of agent {agent} is given to {}, and another task has it",
                        key.1
                    );
                    return Err(Violation::new("ports_exclusive", what));
                }
                AgentAction::Ends(key) => self.no_task_lost.ended(&key)?,
                AgentAction::Generated(key, status) => {
                    self.updates.generated(&key, &status);
                    self.results.generated(&key, &status);
                }
                AgentAction::Lost(key, status) => {
                    self.updates.lost(&key, &status)?;
                    self.results.lost(&key, &status);
                }
                AgentAction::Forgot(key) => {
                    self.updates.forgot(&key);
                    self.no_task_lost.forgot(key);
                }
                AgentAction::Removed(volume) => self.volumes.removed(&volume)?,
                AgentAction::After(delay, event) => self.after(delay, Event::Agent { agent, event }),
            }
        }
        Ok(())
    }

    fn agent_sends(&mut self, agent: usize, session: u64, message: AgentMessage) {
        let connection = ConnectionId(session);
        if self.agents[agent].connection != Some(connection) {
            return;
        }
        let input = match message.body {
            Some(agent_message::Body::Register(register)) => Input::AgentRegister {
                connection,
                register: Box::new(register),
                address: format!("10.0.0.{agent}:5051"),
                credential: None,
            },
            _ => Input::AgentMessage {
                connection,
                message: Box::new(message),
            },
        };
        self.send_to_master(session, input);
    }
}
