//! Fuzzing of scheduler calls: the master responds exactly once and stays consistent.

use std::collections::{BTreeSet, VecDeque};

use proffer_master_core::{
    Caller, Config, ConnectionId, Dialect, Effect, Effects, Input, Master, RequestId, StreamId, Timestamp, invariants,
};
use proffer_proto::internal::link;
use proffer_proto::v1::scheduler::{Call, call};
use proffer_proto::{json, v1};

use crate::fuzz::corpus::{CALLS, SUBSCRIBE, WORDS};
use crate::fuzz::fuzz;
use crate::fuzz::mutate::mutated;

/// The master is replaced after this many calls, because one of them may have torn down the framework.
const CALLS_OF_ONE_MASTER: u64 = 40;

/// A leader with one agent and one framework, whose log commits immediately.
struct World {
    master: Master,
    effects: Effects,
    now: u64,
    index: u64,
    requests: u64,
    answered: BTreeSet<RequestId>,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            master: Master::new(Config::default()),
            effects: Effects::new(),
            now: 1000,
            index: 0,
            requests: 0,
            answered: BTreeSet::new(),
        };
        world.step(Input::BecameLeader {
            incarnation: "m1".to_owned(),
        });
        let resources = br#"[{"name":"cpus","type":"SCALAR","scalar":{"value":8}},{"name":"mem","type":"SCALAR","scalar":{"value":4096}},
            {"name":"disk","type":"SCALAR","scalar":{"value":4096}},{"name":"ports","type":"RANGES","ranges":{"range":[{"begin":31000,"end":32000}]}}]"#;
        let agent = v1::AgentInfo {
            hostname: "a1".to_owned(),
            resources: json::from_slice(resources).expect("these are resources"),
            ..v1::AgentInfo::default()
        };
        let register = link::Register {
            protocol: 1,
            agent,
            ..link::Register::default()
        };
        world.step(Input::AgentRegister {
            connection: ConnectionId(1),
            register: Box::new(register),
            address: "127.0.0.1:1".to_owned(),
            credential: None,
        });
        world.call(json::decode(SUBSCRIBE).expect("this is a call"));
        world
    }

    /// Applies an input and the resulting log entries.
    fn step(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            self.now += 1;
            self.master.step(Timestamp(self.now), input, &mut self.effects);
            for effect in self.effects.drain() {
                match effect {
                    Effect::Propose { id, change } => {
                        self.index += 1;
                        inputs.push_back(Input::Committed {
                            index: self.index,
                            proposal: Some(id),
                            change,
                        });
                    }
                    Effect::Read { read } => inputs.push_back(Input::Readable { read }),
                    Effect::Answer { request, .. } => {
                        assert!(self.answered.insert(request), "{request} is answered twice");
                    }
                    _ => {}
                }
            }
            invariants::check(&self.master).expect("the master is consistent");
        }
    }

    /// Sends a call on the first subscription's stream, and checks that it gets exactly one response.
    fn call(&mut self, call: Call) {
        self.requests += 1;
        let request = RequestId(self.requests);
        let call = Box::new(call);
        self.step(match call.r#type() {
            call::Type::Subscribe => Input::Subscribe {
                request,
                stream: StreamId(self.requests),
                // The most permissive dialect.
                dialect: Dialect::Mesos,
                caller: Caller::default(),
                call,
            },
            _ => Input::SchedulerCall {
                request,
                stream: Some(StreamId(1)),
                call,
            },
        });
        assert!(self.answered.contains(&request), "the call is not answered");
    }
}

#[test]
fn any_call_is_answered_once_and_harms_nothing() {
    let mut world = World::new();
    let mut calls = 0;
    let mut check = |text: &[u8]| {
        let Ok(call) = json::decode::<Call>(text) else { return };
        calls += 1;
        if calls % CALLS_OF_ONE_MASTER == 0 {
            world = World::new();
        }
        world.call(call);
    };
    fuzz(|random| mutated(CALLS, WORDS, random), |text, _| check(text));
    assert!(calls > 100, "only {calls} inputs are calls");
}
