//! Views: streamed entries match the whole messages, and later steps do not change a view.

use proffer_proto::resources::Resources;
use proffer_proto::v1;
use proffer_proto::v1::master::response::GetState;
use prost::Message;

use super::World;
use crate::view::{List, View, Visibility};
use crate::{Caller, Config, Master, Timestamp};

/// One view in this many is kept.
const KEPT_EVERY: usize = 32;

/// Earlier views, with the state that each returned at the time.
#[derive(Default)]
pub(super) struct Album {
    kept: Vec<(View, GetState)>,
    looks: usize,
}

impl Album {
    /// Takes and checks a view.
    pub(super) fn look(&mut self, master: &Master) {
        let Some(view) = master.view() else { return };
        let state = view.state();
        compare(&view, &state);
        self.looks += 1;
        if self.looks.is_multiple_of(KEPT_EVERY) {
            self.kept.push((view, state));
        }
    }

    /// Checks that the kept views are unchanged.
    pub(super) fn check(&self) {
        for (view, state) in &self.kept {
            assert!(view.state() == *state, "a kept view has changed");
        }
    }
}

/// Checks that the streamed entries equal those of the whole message.
fn compare(view: &View, state: &GetState) {
    let written = |list| -> Vec<Vec<u8>> {
        let entries = view.entries(list).into_iter();
        let write = |entry| {
            let mut out = Vec::new();
            view.write(entry, &mut out);
            assert!(view.length(entry).is_none_or(|length| length == out.len()));
            out
        };
        entries.map(write).collect()
    };
    let tasks = state.get_tasks.as_ref().expect("tasks");
    assert_eq!(written(List::Tasks), encoded(&tasks.tasks));
    assert_eq!(written(List::CompletedTasks), encoded(&tasks.completed_tasks));
    assert_eq!(written(List::UnreachableTasks), encoded(&tasks.unreachable_tasks));
    let executors = state.get_executors.as_ref().expect("executors");
    assert_eq!(written(List::Executors), encoded(&executors.executors));
    let frameworks = state.get_frameworks.as_ref().expect("frameworks");
    assert_eq!(written(List::Frameworks), encoded(&frameworks.frameworks));
    assert_eq!(
        written(List::CompletedFrameworks),
        encoded(&frameworks.completed_frameworks)
    );
    let agents = state.get_agents.as_ref().expect("agents");
    assert_eq!(written(List::Agents), encoded(&agents.agents));
    assert_eq!(written(List::RecoveredAgents), encoded(&agents.recovered_agents));
    assert_eq!(written(List::UnreachableAgents), encoded(&agents.unreachable_agents));
}

fn encoded<M: Message>(messages: &[M]) -> Vec<Vec<u8>> {
    messages.iter().map(Message::encode_to_vec).collect()
}

fn offers(view: &View) -> Vec<v1::Offer> {
    view.frameworks()
        .flat_map(|framework| framework.message().offers)
        .collect()
}

fn amounts(resources: &[v1::Resource]) -> String {
    Resources::from_wire(resources)
        .expect("valid resources")
        .unallocate()
        .to_string()
}

fn role(resources: &[v1::Resource]) -> String {
    let allocation = resources[0].allocation_info.as_ref();
    allocation.expect("allocated resources").role().to_owned()
}

#[test]
fn a_view_shows_agents_frameworks_tasks_and_offers_of_one_moment() {
    let mut world = World::new(Config::default());
    for line in [
        "0ms a1 registers cpus:4;mem:1024",
        "0ms a2 registers cpus:2;mem:512",
        "0ms f1 subscribes timeout=10",
        "0ms f1 accepts o1 on=a1 launch=t1:cpus,1;mem,32",
    ] {
        world.line(line);
    }
    let before = world.master.view().expect("it leads");
    world.line("1ms a1 updates f1/t1 RUNNING #1");
    world.line("2ms f1 disconnects");
    let task = before.tasks().next().expect("a task");
    assert_eq!(
        (task.state().as_str_name(), &*role(&task.message().resources)),
        ("TASK_STAGING", "*")
    );
    assert_eq!(amounts(&task.agent().message().allocated_resources), "cpus:1;mem:32");
    assert!(task.framework().message().connected);
    let offer = offers(&before).pop().expect("an offer");
    assert_eq!(offer.hostname, "a2");
    let agent = before
        .agents()
        .find(|agent| *agent.id() == offer.agent_id)
        .expect("its agent");
    assert_eq!(amounts(&agent.message().offered_resources), "cpus:2;mem:512");
    let after = world.master.view().expect("it leads");
    let task = after.tasks().next().expect("the same task");
    assert_eq!(task.state().as_str_name(), "TASK_RUNNING");
    assert!(!task.framework().message().connected);
    let leader = world.master.leader.as_ref().expect("it leads");
    let (_, framework) = leader.frameworks.iter().next().expect("the framework");
    assert_eq!(framework.disconnected_at, Timestamp(2));
    assert_eq!((offers(&before).len(), offers(&after).len()), (1, 0));
}

fn visibility(world: &World, name: &str) -> Visibility {
    Visibility::of(&world.master.registry.access, &Caller::Principal(name.into()))
}

#[test]
fn a_view_shows_only_the_callers_role_of_a_framework_with_several() {
    let mut world = World::new(Config::default());
    for line in [
        "0ms level 4",
        "1ms f1 subscribes roles=web,secret",
        "1ms a1 registers cpus:4;mem:1024",
        "1ms a2 registers cpus:4;mem:1024",
    ] {
        world.line(line);
    }
    let all = world.master.view().expect("it leads");
    let role_on = |agent: &str| {
        let offer = offers(&all).into_iter().find(|offer| offer.hostname == agent);
        role(&offer.expect("an offer").resources)
    };
    assert_ne!(role_on("a1"), role_on("a2"));
    for (offer, agent) in world.open_offers("f1") {
        let role = role_on(&agent);
        world.line(&format!(
            "2ms f1 accepts {offer} on={agent} launch=of-{role}:cpus,1;mem,32"
        ));
    }
    world.line("as admin");
    world.line("3ms access add anna list=web");
    let all = world.master.view().expect("it leads");
    let view = all.with_visibility(visibility(&world, "anna"));
    let state = view.state();
    compare(&view, &state);
    assert!(format!("{:?}", all.state()).contains("of-secret"));
    let text = format!("{state:?}{:?}", view.roles());
    assert!(text.contains("of-web") && !text.contains("secret"), "{text}");
    assert_eq!(
        view.tasks()
            .map(|task| role(&task.message().resources))
            .collect::<Vec<_>>(),
        ["web"]
    );
    assert_eq!(view.agents().map(|agent| agent.active_tasks()).sum::<u64>(), 1);
    let agents = state.get_agents.expect("agents").agents;
    assert!(
        agents.iter().all(|agent| !agent.allocated_resources.is_empty()),
        "the resources of a hidden role still count"
    );
    let nobody = all.with_visibility(visibility(&world, "unknown"));
    assert_eq!((nobody.frameworks().count(), nobody.tasks().count()), (0, 0));
}

#[test]
fn callers_who_see_the_same_have_equal_visibility() {
    let mut world = World::new(Config::default());
    world.line("0ms level 4");
    world.line("as admin");
    for principal in [
        "one list=a,b",
        "two list=b,a operate=all",
        "reader read=a,b",
        "runner list=a,b run=a",
        "all read=all run=a",
    ] {
        world.line(&format!("1ms access add {principal}"));
    }
    let of = |name| visibility(&world, name);
    assert_eq!(of("one"), of("two"));
    assert_ne!(of("one"), of("reader"));
    assert_ne!(of("one"), of("runner"));
    assert_eq!(of("all"), Visibility::everything());
}
