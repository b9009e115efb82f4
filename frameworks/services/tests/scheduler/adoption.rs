//! Adoption and placement of volumes, which depend on the masters' agent list.

use proffer_sdk::operations;
use proffer_sdk::proto::v1::master::response::{GetAgents, get_agents::Agent};
use proffer_sdk::proto::v1::{AgentInfo, Attribute, Resource, master, value};
use proffer_services::catalogue::{Catalogue, Instance};

use super::*;

const DB: &str = "{id: db, role: db, command: x, volumes: [{persistent: {size: 64}, path: data}]}";

/// Volumes of `db.0`: one of an older release, its replacement, and the target of that one's move.
const FIRST: &str = "db.0.3f2a9c01d4e7.0";
const SECOND: &str = "db.0.1a3f2a9c01d000d4e7.0";
const MOVED: &str = "db.0.1a3f2a9c01d00177b0.0";

fn volumes(ids: &[&str]) -> Vec<Resource> {
    let disk = operations::reserved(operations::scalar("disk", 64.0), "db");
    ids.iter()
        .map(|id| operations::volume(disk.clone(), id, "data"))
        .collect()
}

pub(super) fn agent(id: &str, volume_ids: &[&str]) -> Agent {
    Agent {
        agent_info: AgentInfo {
            id: Some(id.into()),
            hostname: id.to_owned(),
            ..AgentInfo::default()
        },
        active: true,
        total_resources: volumes(volume_ids),
        ..Agent::default()
    }
}

pub(super) fn list_agents(fake: &FakeMaster, agents: Vec<Agent>) {
    let response = master::Response {
        get_agents: Some(GetAgents {
            agents,
            ..GetAgents::default()
        }),
        ..Default::default()
    };
    fake.answer_operator(master::call::Type::GetAgents, response);
}

pub(super) fn offer(agent: &str, volume_ids: &[&str]) -> Offer {
    let mut offer = big("", agent);
    offer.resources.push(operations::scalar("disk", 4096.0));
    offer.resources.extend(volumes(volume_ids));
    offer.allocation_info = None;
    offer
        .resources
        .iter_mut()
        .for_each(|resource| resource.allocation_info = None);
    offer
}

/// Repeats offers, as a master does after a decline, until the scheduler accepts one.
pub(super) async fn offer_until_accepted(master: &mut FakeMaster, offers: &[Offer]) -> call::Accept {
    let mut interval = tokio::time::interval(Duration::from_millis(100));
    for _ in 0..600 {
        let renamed = offers.iter().map(|offer| Offer {
            id: uuid::Uuid::new_v4().to_string().into(),
            ..offer.clone()
        });
        master.offers(renamed.collect());
        interval.tick().await;
        if let Some(call) = master.calls_so_far(call::Type::Accept).pop() {
            return call.accept.unwrap();
        }
    }
    panic!("no offer was accepted");
}

impl Bench {
    async fn with_db(agents: Vec<Agent>) -> Self {
        let (mut master, directory) = (FakeMaster::start().await, tempfile::tempdir().unwrap());
        list_agents(&master, agents);
        let mut config = Config::new(master.masters(), directory.path());
        config.program.role = "db".to_owned();
        let services = run(config).await.unwrap();
        master.subscribe().await;
        services
            .remote()
            .put(ServiceSpec::from_yaml(DB).unwrap())
            .await
            .unwrap();
        Self {
            master,
            services,
            directory,
        }
    }

    pub(super) async fn await_catalogue(&self, holds: impl FnMut(&Catalogue) -> bool) -> Catalogue {
        let found = tokio::time::timeout(Duration::from_secs(60), self.services.remote().wait_for(holds));
        found.await.unwrap().unwrap()
    }

    async fn await_db(&self, holds: impl Fn(&Instance) -> bool) -> Instance {
        let catalogue = self
            .await_catalogue(|catalogue| holds(&catalogue.services["db"].instances[0]))
            .await;
        catalogue.services["db"].instances[0].clone()
    }

    async fn held(&self, text: &str) -> Instance {
        self.await_db(|db| db.held.as_ref().is_some_and(|reason| reason.contains(text)))
            .await
    }

    async fn bound_to(&self, agent: &str, volume: &str) {
        let is_bound = |db: &Instance| {
            db.volumes
                .as_ref()
                .is_some_and(|at| at.agent_id == agent && at.volumes == [volume])
        };
        self.await_db(is_bound).await;
    }

    /// Makes offers until a task is launched. Returns the task, and whether a volume was created for it.
    async fn launch_with_volumes(&mut self, offers: &[Offer]) -> (TaskInfo, bool) {
        let mut operations = offer_until_accepted(&mut self.master, offers).await.operations;
        let task = operations.pop().unwrap().launch.unwrap().task_infos.remove(0);
        (task, operations.iter().any(|operation| operation.create.is_some()))
    }
}

#[tokio::test]
async fn a_service_without_a_record_adopts_its_latest_volumes() {
    let mut bench = Bench::with_db(vec![agent("a1", &[FIRST]), agent("a2", &[SECOND]), agent("a3", &[])]).await;
    let offers = [offer("a3", &[]), offer("a1", &[FIRST]), offer("a2", &[SECOND])];
    let (task, is_created) = bench.launch_with_volumes(&offers).await;
    assert!(!is_created && task.resources.iter().filter_map(operations::volume_id).eq([SECOND]));
}

#[tokio::test]
async fn an_instance_follows_its_volumes_only_when_the_recorded_agent_is_gone() {
    let mut bench = Bench::with_db(vec![agent("old", &[SECOND])]).await;
    bench.bound_to("old", SECOND).await;
    let disconnected = Agent {
        active: false,
        ..agent("old", &[SECOND])
    };
    list_agents(&bench.master, vec![disconnected, agent("new", &[SECOND])]);
    let db = bench.held("run `proffer agents gone old`").await;
    assert_eq!(db.volumes.unwrap().agent_id, "old");
    list_agents(&bench.master, vec![agent("new", &[SECOND])]);
    let (task, is_created) = bench.launch_with_volumes(&[offer("new", &[SECOND])]).await;
    assert!(!is_created && task.agent_id.value == "new");
}

#[tokio::test]
async fn lost_volumes_are_replaced_only_on_request_and_never_by_an_earlier_generation() {
    let mut bench = Bench::with_db(vec![agent("a1", &[SECOND])]).await;
    bench.bound_to("a1", SECOND).await;
    list_agents(&bench.master, vec![agent("a1", &[FIRST])]);
    bench.held("`proffer service replace db.0 --destroy-volumes`").await;
    bench.master.offers(vec![Offer {
        id: "o".into(),
        ..offer("a1", &[FIRST])
    }]);
    bench.master.decline().await;
    let replace = "POST /v1/services/db/instances/0/replace?destroy_volumes=true";
    assert_eq!(ask(&bench.services, replace, "").await.0, 202);
    assert!(bench.launch_with_volumes(&[offer("a1", &[FIRST])]).await.1);
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_record_from_before_a_replacement_or_a_move_is_corrected() {
    let bench = Bench::with_db(vec![agent("a1", &[FIRST])]).await;
    bench.bound_to("a1", FIRST).await;
    list_agents(&bench.master, vec![agent("a1", &[FIRST]), agent("a2", &[SECOND])]);
    bench.bound_to("a2", SECOND).await;
    // The copy may be incomplete.
    list_agents(&bench.master, vec![agent("a2", &[SECOND]), agent("a3", &[MOVED])]);
    bench
        .held(&format!("`proffer volumes destroy a2 {SECOND} --role db`"))
        .await;
    list_agents(&bench.master, vec![agent("a2", &[]), agent("a3", &[MOVED])]);
    bench.bound_to("a3", MOVED).await;
    // The source of the move is stale, even if it is the only copy.
    list_agents(&bench.master, vec![agent("a2", &[SECOND])]);
    let db = bench.held("no agent has them now").await;
    assert_eq!(db.volumes.unwrap().agent_id, "a3");
}

#[tokio::test]
async fn a_held_instance_waits_if_the_agent_of_its_latest_copy_leaves() {
    let bench = Bench::with_db(vec![agent("a2", &[SECOND])]).await;
    bench.bound_to("a2", SECOND).await;
    list_agents(&bench.master, vec![agent("a2", &[SECOND]), agent("a3", &[MOVED])]);
    bench.held("several copies").await;
    list_agents(&bench.master, vec![agent("a2", &[SECOND])]);
    bench.held("its volumes were on a3").await;
}

#[tokio::test]
async fn a_placement_with_volumes_waits_for_the_agent_that_its_affinity_prefers() {
    let mut bench = Bench::with_db(vec![agent("a1", &[FIRST]), agent("a2", &[])]).await;
    bench.launch_with_volumes(&[offer("a1", &[FIRST])]).await;
    let copy = DB.replace("id: db", "affinity: [{service: db, weight: -100}], id: copy");
    bench
        .services
        .remote()
        .put(ServiceSpec::from_yaml(&copy).unwrap())
        .await
        .unwrap();
    bench.master.calls_so_far(call::Type::Decline);
    bench.master.offers(vec![Offer {
        id: "o".into(),
        ..offer("a1", &[])
    }]);
    bench.master.decline().await;
    let (task, _) = bench.launch_with_volumes(&[offer("a2", &[])]).await;
    assert_eq!(task.agent_id.value, "a2");
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn members_with_volumes_are_spread_over_the_racks_that_have_room() {
    let rack = |host: &str| Attribute {
        name: "rack".to_owned(),
        r#type: value::Type::Text.into(),
        text: Some(value::Text {
            value: host[..1].to_owned(),
        }),
        ..Attribute::default()
    };
    let agents = ["a1", "a2", "a3", "b1", "full"].map(|host| {
        let mut agent = agent(host, &[]);
        agent.agent_info.attributes.push(rack(host));
        agent
    });
    let bench = Bench::with_db(agents.to_vec()).await;
    let spread = DB.replace("id: db", "spread: [{attribute: rack}], instances: 4, id: db");
    bench.put(ServiceSpec::from_yaml(&spread).unwrap()).await;
    let offers = ["a1", "a2", "a3", "b1"].map(|host| {
        let mut offer = offer(host, &[]);
        offer.attributes.push(rack(host));
        offer
    });
    // A round has one instance for each agent, so the second one in rack b needs a later offer.
    let placed = |bench: &Bench| {
        let instances = bench.services.remote().catalogue().services["db"].instances.clone();
        let hosts = instances.into_iter().filter_map(|instance| instance.volumes);
        hosts.map(|volumes| volumes.host[..1].to_owned()).collect::<Vec<_>>()
    };
    let mut interval = tokio::time::interval(Duration::from_millis(100));
    for _ in 0..600 {
        if placed(&bench).len() == 4 {
            break;
        }
        let renamed = offers.iter().map(|offer| Offer {
            id: uuid::Uuid::new_v4().to_string().into(),
            ..offer.clone()
        });
        bench.master.offers(renamed.collect());
        interval.tick().await;
    }
    let mut racks = placed(&bench);
    racks.sort();
    assert_eq!(racks, ["a", "a", "b", "b"]);
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_dependent_counts_the_volumes_of_a_service_and_follows_all_its_addresses() {
    let mut bench = Bench::with_db(vec![agent("a1", &[]), agent("a2", &[]), agent("a3", &[])]).await;
    let db = |instances: u32| {
        let fields = format!("ports: [{{name: sql}}], instances: {instances}, id: db");
        ServiceSpec::from_yaml(&DB.replace("id: db", &fields)).unwrap()
    };
    let run_on = async |bench: &mut Bench, host: &str| {
        let (task, _) = bench.launch_with_volumes(&[offer(host, &[])]).await;
        bench.says(&task, TaskState::TaskRunning);
        task
    };
    bench.put(db(1)).await;
    run_on(&mut bench, "a1").await;
    let app = "{id: app, command: x, env: {DB: '{{service.db.sql.all}} {{volumes.db}} {{volumes.none}}'}}";
    let app = ServiceSpec {
        update: unobserved(),
        ..ServiceSpec::from_yaml(app).unwrap()
    };
    bench.put(app).await;
    assert_eq!(env(&run_on(&mut bench, "a3").await, "DB"), "a1:31000 1 0");

    bench.put(db(2)).await;
    run_on(&mut bench, "a2").await;
    let is_pending = |catalogue: &Catalogue| !catalogue.services["app"].pending.is_empty();
    let catalogue = bench.await_catalogue(is_pending).await;
    assert!(catalogue.services["app"].pending[0].reason.contains("a1:31000"));
    assert_eq!(env(&run_on(&mut bench, "a3").await, "DB"), "a1:31000,a2:31000 2 0");
}
