//! Reservations of instances that an older release launched.

use std::collections::BTreeMap;

use proffer_sdk::operations;
use proffer_sdk::proto::resources::Resources;

use super::*;

const VOLUME: &str = "db.0.3f2a9c01d4e7.0";

#[tokio::test]
async fn an_instance_of_an_older_release_keeps_its_volume_and_port_and_reserves_its_resources() {
    let mut master = FakeMaster::start().await;
    let state = Kept::of(master.masters(), "services/old");
    let stored = include_str!("state-before-reservations.json");
    for (key, value) in serde_json::from_str::<BTreeMap<String, serde_json::Value>>(stored).unwrap() {
        state.put(&key, value.to_string()).await.unwrap();
    }
    let mut config = Config::replicated(master.masters(), "old");
    config.program.role = "db".to_owned();
    let services = run(config).await.unwrap();
    master.subscribe().await;
    let task_id = "db.0.77b0c5e19a42".into();
    master.update(testing::status(&task_id, "a1", TaskState::TaskRunning));
    let is_running = |catalogue: &proffer_services::Catalogue| catalogue.services["db"].running == 1;
    let catalogue = services.remote().wait_for(is_running).await.unwrap();
    assert_eq!(
        catalogue.services["db"].update.outdated, 0,
        "the upgrade restarts nothing"
    );

    master.update(testing::status(&task_id, "a1", TaskState::TaskLost));
    let accept = adoption::offer_until_accepted(&mut master, &[adoption::offer("a1", &[VOLUME])]).await;
    let [reserve, launch] = &accept.operations[..] else {
        panic!("{accept:?}");
    };
    let reserved = Resources::from_wire(&reserve.reserve.as_ref().unwrap().resources).unwrap();
    assert_eq!(
        (reserved.cpus().thousandths(), reserved.mem().thousandths()),
        (500, 64_000)
    );
    assert!(reserved.ports().values().eq([31_042]));
    let task = &launch.launch.as_ref().unwrap().task_infos[0];
    assert_eq!(env(task, "PORT_SQL"), "31042");
    assert!(task.resources.iter().filter_map(operations::volume_id).eq([VOLUME]));
}

#[test]
fn a_volume_record_with_ports_and_growth_is_read_and_written_whole() {
    let stored: serde_json::Value = serde_json::from_str(include_str!("volume-set-with-ports.json")).unwrap();
    let record: proffer_services::plan::volume_sets::VolumeSet = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!((record.port("sql"), record.volumes[0].growth), (Some(31_042), 16.0));
    assert_eq!(serde_json::to_value(record).unwrap(), stored);
}

#[tokio::test]
async fn a_volume_record_that_a_restore_brings_back_is_deleted() {
    let mut master = FakeMaster::start().await;
    let state = Kept::of(master.masters(), "services/restored");
    let services = run(Config::replicated(master.masters(), "restored")).await.unwrap();
    master.subscribe().await;
    services
        .remote()
        .wait_for(|catalogue| catalogue.connected)
        .await
        .unwrap();
    state
        .put("home/3f2a9c01d4e7", include_str!("volume-set-with-ports.json"))
        .await
        .unwrap();
    // The backup has that record, and lacks a later write.
    services.remote().put(web(0)).await.unwrap();
    state.delete("service/web").await.unwrap();
    master.break_stream();
    master.subscribe().await;
    let is_deleted = async {
        while state.get("home/3f2a9c01d4e7").await.unwrap().is_some() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), is_deleted).await.unwrap();
}

#[test]
fn the_record_of_a_move_is_read_and_written_whole() {
    let stored: serde_json::Value = serde_json::from_str(include_str!("volume-set-moving.json")).unwrap();
    let record: proffer_services::plan::volume_sets::VolumeSet = serde_json::from_value(stored.clone()).unwrap();
    assert!(record.is_empty && record.awaits_copy());
    assert_eq!(
        record.move_target.as_ref().unwrap().generation(),
        record.generation().moved()
    );
    assert_eq!(serde_json::to_value(record).unwrap(), stored);
}

#[tokio::test]
async fn a_failed_write_of_replaced_volumes_is_retried() {
    let mut master = FakeMaster::start().await;
    adoption::list_agents(&master, vec![adoption::agent("a1", &[])]);
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::new(master.masters(), directory.path());
    config.program.role = "db".to_owned();
    let services = run(config).await.unwrap();
    master.subscribe().await;
    let spec = "{id: db, command: x, partition: keep, volumes: [{persistent: {size: 64}, path: data}]}";
    let remote = services.remote();
    remote.put(ServiceSpec::from_yaml(spec).unwrap()).await.unwrap();
    let mut accept = adoption::offer_until_accepted(&mut master, &[adoption::offer("a1", &[])]).await;
    let launch = accept.operations.pop().unwrap().launch.unwrap();
    let task_id = &launch.task_infos[0].task_id;
    master.update(testing::status(task_id, "a1", TaskState::TaskUnreachable));
    let is_unreachable = |catalogue: &proffer_services::Catalogue| {
        let mut instances = catalogue.services["db"].instances.iter();
        instances.any(|instance| instance.state == State::Unreachable)
    };
    let waited = tokio::time::timeout(Duration::from_secs(20), remote.wait_for(is_unreachable)).await;
    waited.unwrap().unwrap();

    let (records, moved) = (directory.path().join("homes"), directory.path().join("moved"));
    std::fs::rename(&records, &moved).unwrap();
    let replace = "POST /v1/services/db/instances/0/replace?destroy_volumes=true";
    assert_eq!(ask(&services, replace, "").await.0, 202);
    // The scheduler answers the next request after the write has failed.
    remote.versions("db").await.unwrap();
    let record = std::fs::read_dir(&moved).unwrap().next().unwrap().unwrap();
    std::fs::rename(&moved, &records).unwrap();
    let record = records.join(record.file_name());
    let is_obsolete = || std::fs::read_to_string(&record).unwrap().contains(r#""doomed": true"#);
    let stored = async {
        while !is_obsolete() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), stored).await.unwrap();
}
