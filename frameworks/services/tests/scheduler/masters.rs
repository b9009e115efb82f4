//! Tests of the scheduler's state in the masters, and of its repair after a restore.

use proffer_services::versions::Versions;

use super::*;

async fn versions(services: &Handle, id: &str) -> Versions {
    services.remote().versions(id).await.unwrap().unwrap()
}

fn large(fill: char) -> ServiceSpec {
    ServiceSpec {
        env: (0..6)
            .map(|number| (format!("V{number}"), fill.to_string().repeat(100_000)))
            .collect(),
        update: unobserved(),
        ..ServiceSpec::command("web", "exec ./web")
    }
}

/// Runs one instance of the service until its update is done.
async fn settle(bench: &mut Bench, offer: &str) {
    let task = bench.launch_on(vec![big(offer, "a1")]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    let remote = bench.services.remote().clone();
    let done = remote.wait_for(|catalogue| catalogue.services["web"].update.state == UpdateState::Done);
    tokio::time::timeout(Duration::from_secs(20), done)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn a_service_over_half_a_mebibyte_can_be_updated_and_rolled_back() {
    let mut master = FakeMaster::start().await;
    let config = Config::replicated(master.masters(), "large");
    let services = run(config.clone()).await.unwrap();
    master.subscribe().await;
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench {
        master,
        services,
        directory,
    };
    bench.put(large('a')).await;
    settle(&mut bench, "o1").await;
    bench.put(large('b')).await;
    bench
        .services
        .remote()
        .change("web", Change::Scale(2), None)
        .await
        .unwrap();
    let state = Kept::of(bench.master.masters(), "services/large");
    for entry in state.list("").await.unwrap() {
        assert!(
            entry.value.len() <= 1024 * 1024,
            "{} has {}",
            entry.key,
            entry.value.len()
        );
    }
    assert_eq!(state.keys("past/web/").await.unwrap().len(), 1);

    bench.services.abort();
    bench.services = run(config).await.unwrap();
    bench.master.subscribe().await;
    let known = versions(&bench.services, "web").await;
    assert_eq!(
        (known.stable, known.version_numbers(), known.current.spec.instances),
        (Some(1), vec![1], 2)
    );
    let back = bench
        .services
        .remote()
        .change("web", Change::Rollback(None), None)
        .await
        .unwrap();
    assert_eq!((back.version, back.restored_version), (4, Some(1)));
    assert_eq!(
        versions(&bench.services, "web").await.current.spec.env["V0"],
        "a".repeat(100_000)
    );
    assert!(bench.services.remote().remove("web").await.unwrap());
    while !state.keys("past/").await.unwrap().is_empty() {
        tokio::task::yield_now().await;
    }

    let body = format!("{{id: web, command: x, env: {{A: '{}'}}}}", "a".repeat(1_100_000));
    let (status, answer) = ask(&bench.services, "PUT /v1/services/web", &body).await;
    let error = answer["error"].as_str().unwrap_or_default();
    assert!(
        status == 400 && error.ends_with("accepted: up to 1048576"),
        "{status} {error}"
    );
}

#[tokio::test]
async fn launches_too_large_for_one_call_are_split() {
    let mut bench = Bench::start().await;
    let mut spec = large('a');
    spec.instances = 20;
    spec.cpus = 0.1;
    bench.put(spec).await;
    for launched in [5, 5, 5, 5] {
        bench.master.call(call::Type::Revive).await;
        assert_eq!(bench.launch_on(vec![big("o", "a1")]).await.len(), launched);
    }
}

#[tokio::test]
async fn state_of_an_older_scheduler_is_read() {
    let master = FakeMaster::start().await;
    let state = Kept::of(master.masters(), "services/old");
    state
        .put("service/web", include_str!("service-before-done.json"))
        .await
        .unwrap();
    let services = run(Config::replicated(master.masters(), "old")).await.unwrap();
    let known = versions(&services, "web").await;
    assert_eq!((known.current.version, known.created, known.current.done), (7, 0, None));
    let back = services
        .remote()
        .change("web", Change::Rollback(None), Some(7))
        .await
        .unwrap();
    assert_eq!((back.version, back.restored_version), (8, Some(6)), "5 was reverted");
}

#[tokio::test]
async fn a_stored_autoscaled_service_keeps_its_number_and_last_decision() {
    let master = FakeMaster::start().await;
    let state = Kept::of(master.masters(), "services/scaled");
    let stored = include_str!("service-autoscaled.json");
    state.put("service/web", stored).await.unwrap();
    let services = run(Config::replicated(master.masters(), "scaled")).await.unwrap();
    let known = versions(&services, "web").await;
    assert_eq!(known.autoscaled.map(|last| (last.from, last.to)), Some((4, 5)));
    assert_eq!(services.remote().catalogue().services["web"].wanted, 5);
}

#[tokio::test]
async fn state_lost_by_the_masters_is_rewritten() {
    let mut master = FakeMaster::start().await;
    let services = run(Config::replicated(master.masters(), "restored")).await.unwrap();
    master.subscribe().await;
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench {
        master,
        services,
        directory,
    };
    let state = Kept::of(bench.master.masters(), "services/restored");
    // The restore brings back a service that was removed after the backup.
    let ended = include_str!("service-before-done.json").replace("\"id\": \"web\"", "\"id\": \"ended\"");
    state.put("service/ended", ended).await.unwrap();
    bench.put(web(1)).await;
    let task = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    bench.running("web", 1).await;
    let names = async || {
        let keys = state.keys("").await.unwrap().into_iter().map(|key| key.name);
        keys.filter(|key| key != "leader" && key != "sdk-restore/label-key")
            .collect::<Vec<_>>()
    };
    let mut before = names().await;
    before.retain(|key| key != "service/ended");
    assert_eq!(before.len(), 3);
    for key in &before {
        state.delete(key).await.unwrap();
    }
    bench.master.break_stream();
    bench.master.subscribe().await;
    let wait = async {
        while names().await != before {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait).await.unwrap();
    bench
        .services
        .remote()
        .change("web", Change::Scale(2), None)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_removed_framework_is_distinguished_from_a_refused_one() {
    for removed in [true, false] {
        let mut bench = Bench::start().await;
        bench.put(web(1)).await;
        let why = if removed {
            "Framework has been removed"
        } else {
            "the role is not allowed"
        };
        let refusal = tonic::Status::invalid_argument(why);
        bench.master.refuse(call::Type::Subscribe, refusal);
        bench.take_over().await;
        let ended = tokio::time::timeout(Duration::from_secs(20), bench.services.wait())
            .await
            .unwrap();
        match ended {
            Err(Error::Program(program::Error::Removed)) => assert!(removed),
            Err(Error::Program(program::Error::Run(_))) => assert!(!removed),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn each_service_counts_its_own_versions() {
    let bench = Bench::start().await;
    let named = |id: &str, version: u64| ServiceSpec::command(id, format!("release-{version}"));
    let remote = bench.services.remote();
    for (id, version) in [("web", 1), ("redis", 1), ("web", 2), ("web", 3), ("redis", 2)] {
        assert_eq!(remote.put(named(id, version)).await.unwrap().version, version, "{id}");
    }
    let created = [
        versions(&bench.services, "web").await,
        versions(&bench.services, "redis").await,
    ];
    assert_eq!(
        created.map(|versions| versions.created),
        [1, 2],
        "the older one is known"
    );
    // Services created before per-service version numbers keep their numbers.
    let master = FakeMaster::start().await;
    let state = Kept::of(master.masters(), "services/old");
    let old = include_str!("service-before-done.json");
    state.put("service/web", old).await.unwrap();
    let db = old
        .replace("\"id\": \"web\"", "\"id\": \"db\"")
        .replace("\"version\": 7", "\"version\": 12");
    state.put("service/db", db).await.unwrap();
    let services = run(Config::replicated(master.masters(), "old")).await.unwrap();
    for (id, version) in [("web", 8), ("db", 13), ("new", 1), ("web", 9)] {
        assert_eq!(
            services.remote().put(named(id, version)).await.unwrap().version,
            version,
            "{id}"
        );
    }
}

#[tokio::test]
async fn a_recreated_service_does_not_adopt_old_tasks() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    let task = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    bench.running("web", 1).await;
    assert!(bench.services.remote().remove("web").await.unwrap());
    bench.restart().await;
    bench.put(ServiceSpec::command("web", "exec ./another")).await;
    assert!(versions(&bench.services, "web").await.current.version > 1);
}

#[tokio::test]
async fn versions_record_their_author() {
    let bench = Bench::start().await;
    let body = "{id: web, command: x}";
    let (status, _) = ask(&bench.services, "PUT /v1/services/web?by=ada@m1", body).await;
    assert_eq!(status, 201);
    bench
        .services
        .remote()
        .change("web", Change::Scale(2), None)
        .await
        .unwrap();
    let (_, versions) = ask(&bench.services, "GET /v1/services/web/versions", "").await;
    assert_eq!(
        (&versions["by"], &versions["history"][0]["by"]),
        (&serde_json::Value::Null, &"ada@m1".into())
    );
    assert!(versions["history"][0]["at_ms"].as_u64() > Some(0));
}

async fn restarts_of(services: &Handle, expected: u64) {
    let found = services
        .remote()
        .wait_for(|catalogue| catalogue.services["web"].restarts == expected);
    let found = tokio::time::timeout(Duration::from_secs(20), found).await;
    found
        .unwrap_or_else(|_| panic!("{:#?}", services.remote().catalogue()))
        .unwrap();
}

#[tokio::test]
async fn restart_counts_survive_a_failover() {
    for replicated in [true, false] {
        let mut master = FakeMaster::start().await;
        let directory = tempfile::tempdir().unwrap();
        let config = match replicated {
            true => Config::replicated(master.masters(), "counted"),
            false => Config::new(master.masters(), directory.path()),
        };
        let services = run(config.clone()).await.unwrap();
        master.subscribe().await;
        let mut bench = Bench {
            master,
            services,
            directory,
        };
        bench.put(web(1)).await;
        for restarts in 1..=4 {
            // A new subscription has nothing to revive.
            if restarts % 2 == 0 {
                bench.master.call(call::Type::Revive).await;
            }
            let offer = format!("o{restarts}");
            let task = bench.launch_on(vec![big(&offer, "a1")]).await.remove(0);
            bench.says(&task, TaskState::TaskRunning);
            bench.master.acknowledge().await;
            bench.master.calls_so_far(call::Type::Revive);
            bench.says(&task, TaskState::TaskFailed);
            restarts_of(&bench.services, restarts).await;
            if restarts != 2 {
                continue;
            }
            bench.master.call(call::Type::Revive).await;
            // The count survives although no instance runs.
            let state = Kept::of(bench.master.masters(), "services/counted");
            while replicated
                && state
                    .get("restarts/web")
                    .await
                    .unwrap()
                    .is_none_or(|entry| entry.value != "2")
            {
                tokio::task::yield_now().await;
            }
            match replicated {
                true => {
                    bench.services.abort();
                    bench.services = run(config.clone()).await.unwrap();
                    bench.master.subscribe().await;
                }
                false => drop(bench.restart().await),
            }
            restarts_of(&bench.services, 2).await;
        }
    }
}
