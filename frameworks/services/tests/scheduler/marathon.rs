//! Runs Marathon applications against a scripted master.

use proffer_sdk::proto::v1::TaskInfo;
use proffer_sdk::testing::{self, FakeMaster};
use proffer_services::{Config, ServiceSpec, run};

fn env<'a>(task: &'a TaskInfo, name: &str) -> Option<&'a str> {
    let environment = task.command.as_ref()?.environment.as_ref()?;
    let found = environment.variables.iter().find(|variable| variable.name == name);
    found?.value.as_deref()
}

#[tokio::test]
async fn instances_get_marathon_variables_and_id_collisions_are_rejected() {
    let mut master = FakeMaster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let services = run(Config::new(master.masters(), directory.path())).await.unwrap();
    master.subscribe().await;
    let application = |id: &str| {
        let text = format!(r#"{{"id": "{id}", "cmd": "echo '{{{{host}}}}'", "mem": 64, "ports": [10001, 0]}}"#);
        ServiceSpec::from_yaml(&text).unwrap()
    };
    let remote = services.remote();
    remote.put(application("/a/b-c")).await.unwrap();
    master.offers(vec![testing::offer("o1", "agent1", 2.0, 1024.0, 31000..=31009)]);
    let accept = master.accept().await;
    let task = &accept.operations[0].launch.as_ref().unwrap().task_infos[0];
    let command = task.command.as_ref().and_then(|command| command.value.as_deref());
    assert_eq!(command, Some("echo '{{host}}'"));
    assert_eq!(env(task, "MARATHON_APP_ID"), Some("/a/b-c"));
    assert_eq!(env(task, "MARATHON_APP_RESOURCE_MEM"), Some("64.0"));
    assert_eq!(env(task, "MARATHON_APP_VERSION"), Some("1"));
    assert!(env(task, "PORT0").is_some());
    assert_eq!(env(task, "PORT_10001"), env(task, "PORT0"));

    let refused = remote.put(application("/a-b/c")).await.unwrap_err().to_string();
    assert!(refused.contains("/a/b-c") && refused.contains("/a-b/c"), "{refused}");
    assert_eq!(remote.catalogue().services["a-b-c"].version, 1);
    remote.put(application("/a/b-c")).await.unwrap();
}
