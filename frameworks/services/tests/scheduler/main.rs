//! The scheduler against a scripted master.

use std::net::SocketAddr;
use std::time::Duration;

use proffer_sdk::program;
use proffer_sdk::proto::v1::check_status_info::Http;
use proffer_sdk::proto::v1::scheduler::{Event, call, event};
use proffer_sdk::proto::v1::{CheckStatusInfo, InverseOffer, Offer, TaskInfo, TaskState, TimeInfo, Unavailability};
use proffer_sdk::state::State as Kept;
use proffer_sdk::testing::{self, FakeMaster};
use proffer_services::catalogue::{State, UpdateState};
use proffer_services::spec::{
    Backoff, Constraint, HealthCheck, Operator, PortSpec, Probe, ReadinessCheck, UpdatePolicy,
};
use proffer_services::versions::Change;
use proffer_services::{Config, Error, Handle, ServiceSpec, listen, run};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

mod addresses;
mod adoption;
mod certificates;
mod images;
mod marathon;
mod masters;
mod prometheus;
mod reservations;
mod sidecars;
mod silence;
mod warnings;

/// A scheduler with its master and its state directory.
struct Bench {
    master: FakeMaster,
    services: Handle,
    directory: TempDir,
}

impl Bench {
    /// Waits for the next REQUEST that does not declare workloads.
    async fn demand(&mut self) -> call::Request {
        loop {
            let call = self.master.call(call::Type::Request).await.request.unwrap();
            let mut options = call.requests.iter().flat_map(proffer_sdk::RequestOptions::read);
            if options.all(|options| options.workload_size.is_none()) {
                return call;
            }
        }
    }

    async fn start() -> Self {
        let mut master = FakeMaster::start().await;
        let directory = tempfile::tempdir().unwrap();
        let services = run(Config::new(master.masters(), directory.path())).await.unwrap();
        master.subscribe().await;
        let subscribed = services.remote().wait_for(|catalogue| catalogue.connected);
        subscribed.await.unwrap();
        Self {
            master,
            services,
            directory,
        }
    }

    /// Simulates `kill -9` of the scheduler and starts another. Returns the framework id that it subscribes with.
    async fn restart(&mut self) -> Option<String> {
        self.take_over().await;
        let subscribe = self.master.subscribe().await;
        subscribe.framework_info.id.map(|id| id.value)
    }

    async fn take_over(&mut self) {
        let masters = self.master.masters();
        let config = Config::new(masters, self.directory.path());
        // Retry until the old scheduler releases the lock on the state directory.
        let services = loop {
            self.services.abort();
            match run(config.clone()).await {
                Ok(services) => break services,
                Err(Error::Store(proffer_services::StoreError::Locked(_))) => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                Err(error) => panic!("{error}"),
            }
        };
        self.services = services;
    }

    /// Waits for a request for offers, sends these, and returns the launched tasks.
    async fn launch_on(&mut self, offers: Vec<Offer>) -> Vec<TaskInfo> {
        self.master.offers(offers);
        let accept = self.master.accept().await;
        let launches = accept.operations.into_iter().filter_map(|operation| operation.launch);
        launches.flat_map(|launch| launch.task_infos).collect()
    }

    async fn put(&self, spec: ServiceSpec) {
        self.services.remote().put(spec).await.unwrap();
    }

    fn says(&self, task: &TaskInfo, state: TaskState) {
        self.master
            .update(testing::status(&task.task_id, task.agent_id.as_str(), state));
    }

    /// Lets an instance and its retry fail, which shows that the version is at fault.
    async fn crash_twice(&mut self, offer: &str, retry_offer: &str) {
        let first = self.launch_on(vec![big(offer, "a1")]).await.remove(0);
        self.says(&first, TaskState::TaskRunning);
        self.master.calls_so_far(call::Type::Revive);
        self.says(&first, TaskState::TaskFailed);
        self.master.call(call::Type::Revive).await;
        let retry = self.launch_on(vec![big(retry_offer, "a1")]).await.remove(0);
        self.says(&retry, TaskState::TaskRunning);
        self.says(&retry, TaskState::TaskFailed);
    }

    async fn running(&self, service: &str, count: u32) {
        let running = |catalogue: &proffer_services::Catalogue| {
            catalogue
                .services
                .get(service)
                .is_some_and(|service| service.running == count)
        };
        let waited = tokio::time::timeout(Duration::from_secs(20), self.services.remote().wait_for(running)).await;
        waited
            .unwrap_or_else(|_| panic!("{:#?}", self.services.remote().catalogue()))
            .unwrap();
    }
}

fn web(instances: u32) -> ServiceSpec {
    ServiceSpec {
        instances,
        ports: vec![PortSpec::any("http")],
        backoff: Backoff {
            initial_ms: 20,
            max_ms: 40,
            factor: 2.0,
            reset_after_seconds: 10.0,
        },
        update: unobserved(),
        ..ServiceSpec::command("web", "exec ./web")
    }
}

fn unobserved() -> UpdatePolicy {
    UpdatePolicy {
        min_ready_seconds: Some(0.0),
        ..UpdatePolicy::default()
    }
}

fn big(id: &str, agent: &str) -> Offer {
    testing::offer(id, agent, 8.0, 8192.0, 31000..=31099)
}

fn env(task: &TaskInfo, name: &str) -> String {
    let variables = task
        .command
        .iter()
        .flat_map(|command| &command.environment)
        .flat_map(|env| &env.variables);
    let found = variables.into_iter().find(|variable| variable.name == name);
    found.and_then(|variable| variable.value.clone()).unwrap_or_default()
}

/// Sends a request to the control port. Returns the status and the body.
async fn ask(services: &Handle, head: &str, body: &str) -> (u16, serde_json::Value) {
    ask_at(services.control(), head, body).await
}

async fn ask_at(control: SocketAddr, head: &str, body: &str) -> (u16, serde_json::Value) {
    let mut stream = TcpStream::connect(control).await.unwrap();
    let length = body.len();
    let request =
        format!("{head} HTTP/1.1\r\nhost: test\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap_or_default())
}

#[tokio::test]
async fn a_scheduler_without_a_master_reports_the_desired_state() {
    let mut bench = Bench::start().await;
    bench.put(web(2)).await;
    bench.running("web", 0).await;
    bench.master.follow(None);
    bench.take_over().await;
    let catalogue = bench.services.remote().catalogue();
    assert_eq!(catalogue.framework_id.as_deref(), Some("framework-1"));
    assert!(!catalogue.connected);
    assert_eq!(catalogue.services["web"].instances.len(), 2);
}

#[tokio::test]
async fn instances_are_launched_with_ports_and_environment_and_found_in_the_catalogue() {
    let mut bench = Bench::start().await;
    bench.master.call(call::Type::Suppress).await;
    bench
        .put(ServiceSpec {
            env: [("MODE".to_owned(), "fast".to_owned())].into(),
            ..web(2)
        })
        .await;
    bench.master.call(call::Type::Revive).await;
    let tasks = bench.launch_on(vec![big("o1", "a1")]).await;
    assert_eq!(tasks.len(), 2);
    bench.master.call(call::Type::Suppress).await;
    assert_eq!(
        (env(&tasks[0], "INSTANCE"), env(&tasks[1], "INSTANCE")),
        ("web.0".to_owned(), "web.1".to_owned())
    );
    assert_eq!(
        (env(&tasks[1], "SERVICE"), env(&tasks[1], "MODE")),
        ("web".to_owned(), "fast".to_owned())
    );
    assert_eq!(env(&tasks[0], "PORT0"), env(&tasks[0], "PORT_HTTP"));
    assert_ne!(env(&tasks[0], "PORT0"), env(&tasks[1], "PORT0"));
    for task in &tasks {
        bench.says(task, TaskState::TaskRunning);
    }
    bench.running("web", 2).await;
    let catalogue = bench.services.remote().catalogue();
    let expected: Vec<_> = tasks.iter().map(|task| format!("a1:{}", env(task, "PORT0"))).collect();
    assert_eq!(catalogue.addresses("web", "http"), expected);
    assert_eq!((catalogue.counts.launched, catalogue.counts.launch_us.len()), (2, 2));
    let (status, endpoints) = ask(&bench.services, "GET /v1/endpoints?service=web", "").await;
    assert_eq!((status, endpoints.as_array().unwrap().len()), (200, 2));
    assert_eq!(endpoints[1]["task_id"], tasks[1].task_id.value);
}

#[tokio::test]
async fn instances_are_spread_and_unique_ones_share_no_host() {
    let mut bench = Bench::start().await;
    bench.put(web(4)).await;
    bench.master.offers(vec![big("o1", "a1"), big("o2", "a2")]);
    for _ in 0..2 {
        let accept = bench.master.accept().await;
        assert_eq!(accept.operations[0].launch.as_ref().unwrap().task_infos.len(), 2);
    }
    let mut unique = ServiceSpec {
        id: "unique".to_owned(),
        ..web(3)
    };
    unique.constraints = vec![Constraint::new("hostname", Operator::Unique)];
    bench.put(unique).await;
    let first = bench.launch_on(vec![big("o3", "a1")]).await;
    assert_eq!(first.len(), 1);
    bench.master.offers(vec![big("o4", "a1")]);
    bench.master.call(call::Type::Decline).await;
    assert_eq!(bench.launch_on(vec![big("o5", "a2")]).await.len(), 1);
}

#[tokio::test]
async fn tasks_reflect_the_specification() {
    let mut bench = Bench::start().await;
    let checksum = format!("sha256:{}", "ab".repeat(32));
    let spec = format!(
        "
id: web
argv: [./web, '--id={{{{instance}}}}', '--port={{{{port.http}}}}']
instances: 2
ports: [{{name: http}}]
env: {{PEERS: '{{{{peers.http}}}}', HOME_OF: '{{{{host}}}}'}}
labels: {{team: red}}
artifacts: [{{uri: 'http://h/web', checksum: '{checksum}', executable: true, cache: true, path: bin/web}}]
files: [{{path: conf/web.conf, content: 'me={{{{service}}}}.{{{{instance}}}} of {{{{instances}}}}'}}]
volumes: [{{host: /data, path: data, mode: rw}}]
user: nobody
health: {{http: {{port: http, path: /health}}, grace_seconds: 7, failures: 2}}
readiness: {{command: 'check {{{{port.http}}}}', interval_seconds: 0.5}}
"
    );
    bench.put(ServiceSpec::from_yaml(&spec).unwrap()).await;
    let tasks = bench.launch_on(vec![big("o1", "a1")]).await;
    let port = |index: usize| env(&tasks[index], "PORT_HTTP");
    let command = tasks[1].command.clone().unwrap();
    assert_eq!(
        command.arguments,
        ["./web".to_owned(), "--id=1".to_owned(), format!("--port={}", port(1))]
    );
    assert_eq!(env(&tasks[1], "PEERS"), format!("a1:{}", port(0)));
    assert_eq!(env(&tasks[1], "HOME_OF"), "a1");
    assert_eq!(command.user.as_deref(), Some("nobody"));
    let uri = &command.uris[0];
    assert_eq!(
        (uri.value.as_str(), uri.checksum.as_deref()),
        ("http://h/web", Some(checksum.as_str()))
    );
    assert_eq!(
        (uri.executable, uri.cache, uri.output_file.as_deref()),
        (Some(true), Some(true), Some("bin/web"))
    );
    let volumes = tasks[1].container.clone().unwrap().volumes;
    let host = volumes[0].source.clone().unwrap().host_path.unwrap();
    assert_eq!(
        (host.path.as_str(), volumes[0].container_path.as_str()),
        ("/data", "data")
    );
    let file = volumes[1].source.clone().unwrap().secret.unwrap().value.unwrap();
    assert_eq!(String::from_utf8(file.data).unwrap(), "me=web.1 of 2");
    let health = tasks[1].health_check.clone().unwrap();
    assert_eq!(
        (health.grace_period_seconds, health.consecutive_failures),
        (Some(7.0), Some(2))
    );
    let http = health.http.unwrap();
    assert_eq!(
        (http.port.to_string(), http.path.as_deref()),
        (port(1), Some("/health"))
    );
    let check = tasks[1].check.clone().unwrap();
    let line = check.command.unwrap().command.value.unwrap();
    assert_eq!(
        (check.interval_seconds, line),
        (Some(0.5), format!("check {}", port(1)))
    );
    let labels = tasks[1].labels.clone().unwrap().labels;
    assert!(
        labels
            .iter()
            .any(|label| label.key == "team" && label.value.as_deref() == Some("red"))
    );
}

#[tokio::test]
async fn an_instance_is_an_endpoint_while_its_checks_say_that_it_is_ready() {
    let mut bench = Bench::start().await;
    let mut spec = web(1);
    spec.health = Some(HealthCheck::new(Probe::Tcp {
        port: "http".to_owned(),
    }));
    spec.readiness = Some(ReadinessCheck::new(Probe::http("http", "/")));
    bench.put(spec).await;
    let task = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    let remote = bench.services.remote().clone();
    for (healthy, answer, ready) in [
        (None, None, false),
        (Some(true), None, false),
        (Some(true), Some(503), false),
        (Some(true), Some(200), true),
        (None, None, true),
        (Some(false), Some(200), false),
        (Some(true), Some(302), true),
        (Some(true), Some(404), false),
    ] {
        let mut status = testing::status(&task.task_id, "a1", TaskState::TaskRunning);
        status.healthy = healthy;
        status.check_status = answer.map(|status_code| CheckStatusInfo {
            http: Some(Http {
                status_code: Some(status_code),
            }),
            ..Default::default()
        });
        bench.master.update(status);
        bench.master.acknowledge().await;
        let told = remote.wait_for(|catalogue| {
            let web = &catalogue.services["web"];
            web.running == 1 && web.instances[0].ready == ready
        });
        let told = tokio::time::timeout(Duration::from_secs(20), told).await;
        let catalogue = told.unwrap_or_else(|_| panic!("{healthy:?} {answer:?}")).unwrap();
        assert_eq!(catalogue.addresses("web", "http").len(), usize::from(ready));
    }
}

#[tokio::test]
async fn demand_is_sent_to_the_master() {
    let mut bench = Bench::start().await;
    let mut spec = web(2);
    spec.constraints = vec![Constraint::new("rack", Operator::Like("r[12]".to_owned()))];
    bench.put(spec).await;
    let update = bench
        .master
        .call(call::Type::UpdateFramework)
        .await
        .update_framework
        .unwrap();
    let told = update.offer_constraints.unwrap();
    assert_eq!(told.role_constraints["*"].groups[0].attribute_constraints.len(), 1);
    let request = bench.demand().await;
    assert_eq!(request.requests.len(), 1);
    assert_eq!(request.requests[0].count(), 2);
    bench.put(ServiceSpec::command("free", "x")).await;
    let update = bench
        .master
        .call(call::Type::UpdateFramework)
        .await
        .update_framework
        .unwrap();
    assert!(
        update
            .offer_constraints
            .is_none_or(|told| told.role_constraints.is_empty())
    );
    let request = bench.demand().await;
    assert_eq!(request.requests.len(), 2);
}

#[tokio::test]
async fn an_instance_that_ended_is_replaced() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    let first = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&first, TaskState::TaskRunning);
    bench.running("web", 1).await;
    bench.master.calls_so_far(call::Type::Revive);
    bench.says(&first, TaskState::TaskFailed);
    bench.master.call(call::Type::Revive).await;
    let second = bench.launch_on(vec![big("o2", "a1")]).await.remove(0);
    assert_eq!(env(&second, "INSTANCE"), "web.0");
    assert_ne!(second.task_id, first.task_id);
    bench.says(&second, TaskState::TaskRunning);
    bench.running("web", 1).await;
    let catalogue = bench.services.remote().catalogue();
    let instance = &catalogue.services["web"].instances[0];
    assert_eq!((catalogue.counts.restarts, instance.failures), (1, 1));
    assert_eq!(instance.last_exit.as_deref(), Some("TASK_FAILED"));
}

#[tokio::test]
async fn an_agent_on_which_an_instance_failed_is_the_last_resort() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    let small = |id: &str, agent: &str| testing::offer(id, agent, 1.0, 1024.0, 31000..=31099);
    for (offers, expected) in [
        (vec![big("o1", "a1"), small("o2", "a2")], "a1"),
        (vec![big("o3", "a1"), small("o4", "a2")], "a2"),
        (vec![big("o5", "a1")], "a1"),
    ] {
        bench.master.call(call::Type::Revive).await;
        let task = bench.launch_on(offers).await.remove(0);
        assert_eq!(task.agent_id.as_str(), expected);
        bench.master.call(call::Type::Suppress).await;
        bench.master.calls_so_far(call::Type::Revive);
        bench.says(&task, TaskState::TaskFailed);
    }
}

#[tokio::test]
async fn a_new_instance_with_volumes_is_declared_with_their_disk_once_the_agents_are_known() {
    let mut master = FakeMaster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let services = run(Config::new(master.masters(), directory.path())).await.unwrap();
    master.subscribe().await;
    let spec = "{id: db, role: data, command: x, cpus: 4, volumes: [{persistent: {size: 8}, path: d}]}";
    services
        .remote()
        .put(ServiceSpec::from_yaml(spec).unwrap())
        .await
        .unwrap();
    master.call(call::Type::Revive).await;
    let calls = master.calls_so_far(call::Type::Request);
    let mut early = calls.iter().flat_map(|call| &call.request.as_ref().unwrap().requests);
    assert!(
        early.all(|request| request.resources.iter().all(|resource| resource.name != "disk")),
        "{calls:?}"
    );

    adoption::list_agents(&master, vec![adoption::agent("a1", &[])]);
    let mut amounts = Vec::new();
    while !amounts.contains(&("disk".to_owned(), 8.0)) {
        let requests = master.call(call::Type::Request).await.request.unwrap().requests;
        let resources = requests.into_iter().flat_map(|request| request.resources);
        amounts = Vec::from_iter(resources.filter_map(|resource| Some((resource.name, resource.scalar?.value))));
    }
    assert!(amounts.contains(&("cpus".to_owned(), 4.0)), "{amounts:?}");
}

#[tokio::test]
async fn a_refused_launch_is_retried_with_a_new_id() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    bench.master.call(call::Type::Revive).await;
    bench.master.refuse(
        call::Type::Accept,
        tonic::Status::invalid_argument("`accept.offer_ids[0]` is unknown"),
    );
    let first = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.master.calls_so_far(call::Type::Revive);
    bench.master.call(call::Type::Revive).await;
    let second = bench.launch_on(vec![big("o2", "a1")]).await.remove(0);
    assert_ne!(second.task_id, first.task_id);
    assert_eq!(
        bench.services.remote().catalogue().services["web"].instances[0].failures,
        0
    );
}

#[tokio::test]
async fn a_restarted_scheduler_adopts_instances_and_replaces_lost_ones() {
    let mut bench = Bench::start().await;
    bench.put(web(2)).await;
    let tasks = bench.launch_on(vec![big("o1", "a1")]).await;
    bench.says(&tasks[0], TaskState::TaskRunning);
    bench.running("web", 1).await;
    assert_eq!(bench.restart().await.as_deref(), Some("framework-1"));
    let asked = bench.master.reconcile().await;
    let mut ids: Vec<_> = asked.tasks.iter().map(|task| task.task_id.value.clone()).collect();
    if ids.is_empty() {
        ids = bench
            .master
            .reconcile()
            .await
            .tasks
            .iter()
            .map(|task| task.task_id.value.clone())
            .collect();
    }
    ids.sort();
    let mut launched: Vec<_> = tasks.iter().map(|task| task.task_id.value.clone()).collect();
    launched.sort();
    assert_eq!(ids, launched);
    bench.master.calls_so_far(call::Type::Revive);
    // Tasks are not replaced before they are reconciled.
    bench.master.offers(vec![big("o2", "a1")]);
    bench.master.decline().await;
    bench.says(&tasks[0], TaskState::TaskRunning);
    bench.says(&tasks[1], TaskState::TaskGone);
    bench.master.call(call::Type::Revive).await;
    let replaced = bench.launch_on(vec![big("o3", "a1")]).await;
    assert_eq!(
        replaced.iter().map(|task| env(task, "INSTANCE")).collect::<Vec<_>>(),
        ["web.1"]
    );
    bench.says(&replaced[0], TaskState::TaskRunning);
    bench.running("web", 2).await;
    let catalogue = bench.services.remote().catalogue();
    assert_eq!(
        catalogue.addresses("web", "http")[0],
        format!("a1:{}", env(&tasks[0], "PORT0"))
    );
}

#[tokio::test]
async fn an_inverse_offer_moves_the_instance_once_its_replacement_runs() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    let old = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&old, TaskState::TaskRunning);
    bench.running("web", 1).await;
    bench.master.calls_so_far(call::Type::Revive);
    let unavailability = Unavailability {
        start: TimeInfo { nanoseconds: 1 },
        duration: None,
    };
    bench.master.send(Event {
        r#type: Some(event::Type::InverseOffers.into()),
        inverse_offers: Some(event::InverseOffers {
            inverse_offers: vec![InverseOffer {
                id: "inverse".into(),
                framework_id: "framework-1".into(),
                agent_id: Some("a1".into()),
                unavailability,
                ..Default::default()
            }],
        }),
        ..Default::default()
    });
    bench.master.call(call::Type::Revive).await;
    let going = Offer {
        unavailability: Some(unavailability),
        ..big("o2", "a1")
    };
    let new = bench.launch_on(vec![going, big("o3", "a2")]).await.remove(0);
    assert_eq!(
        (new.agent_id.value.as_str(), env(&new, "INSTANCE")),
        ("a2", "web.1".to_owned())
    );
    assert!(bench.master.calls_so_far(call::Type::Kill).is_empty());
    bench.says(&new, TaskState::TaskRunning);
    let kill = bench.master.call(call::Type::Kill).await.kill.unwrap();
    assert_eq!(kill.task_id, old.task_id);
    let accept = bench.master.call(call::Type::AcceptInverseOffers).await;
    let accepted = accept.accept_inverse_offers.unwrap().inverse_offer_ids;
    assert_eq!(accepted, ["inverse".into()]);
}

#[tokio::test]
async fn an_agent_with_later_maintenance_is_still_used() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    let task = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    bench.running("web", 1).await;
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let begins = now + Duration::from_secs(86_400);
    let unavailability = Unavailability {
        start: TimeInfo {
            nanoseconds: i64::try_from(begins.as_nanos()).unwrap(),
        },
        duration: None,
    };
    bench.master.send(Event {
        r#type: Some(event::Type::InverseOffers.into()),
        inverse_offers: Some(event::InverseOffers {
            inverse_offers: vec![InverseOffer {
                id: "inverse".into(),
                framework_id: "framework-1".into(),
                agent_id: Some("a1".into()),
                unavailability,
                ..Default::default()
            }],
        }),
        ..Default::default()
    });
    // The master repeats the inverse offer ten minutes before the maintenance.
    let decline = bench.master.call(call::Type::DeclineInverseOffers).await;
    let filters = decline.decline_inverse_offers.unwrap().filters.unwrap();
    let seconds = filters.refuse_seconds.unwrap();
    assert!((85_700.0..=85_801.0).contains(&seconds), "{seconds}");
    bench.put(web(2)).await;
    let going = Offer {
        unavailability: Some(unavailability),
        ..big("o2", "a1")
    };
    assert_eq!(bench.launch_on(vec![going]).await.len(), 1);
    assert!(bench.master.calls_so_far(call::Type::Kill).is_empty());
}

#[tokio::test]
async fn a_replacement_starts_on_an_agent_whose_maintenance_is_not_imminent() {
    let mut bench = Bench::start().await;
    bench.put(web(1)).await;
    let old = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&old, TaskState::TaskRunning);
    bench.running("web", 1).await;
    let mut changed = web(1);
    changed.env.insert("VERSION".to_owned(), "2".to_owned());
    bench.put(changed).await;
    let with_maintenance_in = |minutes: u64, offer: Offer| {
        let begins = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(60 * minutes);
        let nanoseconds = i64::try_from(begins.as_nanos()).unwrap();
        Offer {
            unavailability: Some(Unavailability {
                start: TimeInfo { nanoseconds },
                duration: None,
            }),
            ..offer
        }
    };
    let offers = vec![
        with_maintenance_in(5, big("o2", "a2")),
        with_maintenance_in(50, big("o3", "a3")),
    ];
    let new = bench.launch_on(offers).await.remove(0);
    assert_eq!(new.agent_id.value, "a3");
    assert!(bench.master.calls_so_far(call::Type::Kill).is_empty());
}

#[tokio::test]
async fn a_constraint_spans_preferred_and_last_resort_agents() {
    let mut bench = Bench::start().await;
    let mut spec = web(2);
    spec.constraints = vec![Constraint::new("hostname", Operator::Unique)];
    bench.put(spec).await;
    let preferred = big("o1", "a1");
    let last_resort = Offer {
        hostname: preferred.hostname.clone(),
        unavailability: Some(Unavailability {
            start: TimeInfo { nanoseconds: 1 },
            duration: None,
        }),
        ..big("o2", "a2")
    };
    let task = bench.launch_on(vec![preferred, last_resort]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    let catalogue = bench.await_catalogue(|all| all.services["web"].running == 1).await;
    let instances = catalogue.services["web"].instances.iter();
    assert_eq!(instances.filter(|instance| instance.task_id.is_some()).count(), 1);
}

#[tokio::test]
async fn surplus_and_unknown_tasks_are_killed() {
    let mut bench = Bench::start().await;
    bench.put(web(2)).await;
    let tasks = bench.launch_on(vec![big("o1", "a1")]).await;
    for task in &tasks {
        bench.says(task, TaskState::TaskRunning);
    }
    bench.running("web", 2).await;
    bench.put(web(1)).await;
    let kill = bench.master.kill().await;
    assert_eq!(kill.task_id, tasks[1].task_id);
    assert_eq!(
        kill.kill_policy.unwrap().grace_period.unwrap().nanoseconds,
        5_000_000_000
    );
    bench.says(&tasks[1], TaskState::TaskKilled);
    bench.running("web", 1).await;
    bench
        .master
        .update(testing::status(&"web.0.stranger".into(), "a2", TaskState::TaskRunning));
    assert_eq!(bench.master.kill().await.task_id.value, "web.0.stranger");
    assert_eq!(ask(&bench.services, "DELETE /v1/services/web", "").await.0, 202);
    assert_eq!(bench.master.kill().await.task_id, tasks[0].task_id);
    let catalogue = bench.services.remote().catalogue();
    assert_eq!(catalogue.services["web"].instances[0].state, State::Ending);
    bench.says(&tasks[0], TaskState::TaskKilled);
    bench
        .services
        .remote()
        .wait_for(|catalogue| catalogue.services.is_empty())
        .await
        .unwrap();
    assert_eq!(ask(&bench.services, "DELETE /v1/services/web", "").await.0, 404);
}

#[tokio::test]
async fn the_control_port_validates_fields_and_survives_garbage() {
    let bench = Bench::start().await;
    let cases = [
        (
            "PUT /v1/services/web",
            "{\"id\":\"web\",\"command\":\"x\",\"cpu\":1}",
            400,
            "cpu",
        ),
        ("PUT /v1/services/web", "id: other\ncommand: x", 400, "id"),
        ("PUT /v1/services/web", "{", 400, ""),
        ("GET /v1/services/web", "", 404, "id"),
    ];
    for (head, body, status, field) in cases {
        let (got, answer) = ask(&bench.services, head, body).await;
        assert_eq!(
            (got, answer["field"].as_str()),
            (status, Some(field)),
            "{head} {body}: {answer}"
        );
    }
    let (status, accepted) = ask(&bench.services, "PUT /v1/services/web", "id: web\ncommand: x").await;
    assert_eq!((status, accepted["created"].as_bool()), (201, Some(true)));
    let again = ask(
        &bench.services,
        "PUT /v1/services/web",
        "id: web\ncommand: x\ninstances: 3",
    )
    .await;
    assert_eq!((again.0, &again.1["instance_version"]), (200, &accepted["version"]));
    let changed = ask(
        &bench.services,
        "PUT /v1/services/web",
        "id: web\ncommand: y\ninstances: 3",
    )
    .await;
    assert!(changed.1["instance_version"].as_u64() > accepted["version"].as_u64());
    assert_eq!(ask(&bench.services, "GET /health", "").await.0, 200);
    let of_a_page = "POST /v1/services/web/restart HTTP/1.1\r\norigin: http://evil.example\r\nx-rest:";
    assert_eq!(
        ask(&bench.services, of_a_page, "").await.0,
        403,
        "a page of another site"
    );
}

#[tokio::test]
async fn a_scheduler_without_a_directory_recovers_from_the_masters() {
    let mut master = FakeMaster::start().await;
    let config = Config::replicated(master.masters(), "fake services");
    let services = run(config.clone()).await.unwrap();
    assert_eq!(master.subscribe().await.framework_info.id, None);
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Bench {
        master,
        services,
        directory,
    };
    bench.put(web(2)).await;
    let tasks = bench.launch_on(vec![big("o1", "a1")]).await;
    tasks.iter().for_each(|task| bench.says(task, TaskState::TaskRunning));
    bench.running("web", 2).await;
    let change = Change::Scale(3);
    bench.services.remote().change("web", change, Some(1)).await.unwrap();
    let more = bench.launch_on(vec![big("o2", "a2")]).await.remove(0);

    // A standby takes over when the active scheduler stops.
    let seat = listen(config.clone()).await.unwrap();
    let (standby, active) = (seat.control(), bench.services.control());
    let waiting = tokio::spawn(seat.lead());
    let head = "POST /v1/services/web/scale?version=2";
    while ask_at(standby, head, "{}").await.0 != 307 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let (_, answer) = ask_at(standby, head, "{}").await;
    assert_eq!(answer["active"], active.to_string());
    assert_eq!(ask_at(standby, "GET /health", "").await.0, 503);
    assert!(!waiting.is_finished());
    bench.services.abort();
    bench.services = waiting.await.unwrap().unwrap();
    assert_eq!(bench.services.control(), standby);
    let subscribe = bench.master.subscribe().await;
    assert_eq!(
        subscribe.framework_info.id.map(|id| id.value).as_deref(),
        Some("framework-1")
    );
    let catalogue = bench.services.remote().catalogue();
    assert_eq!(
        (
            catalogue.services["web"].version,
            catalogue.services["web"].spec.instances
        ),
        (2, 3)
    );
    let known: Vec<_> = catalogue.services["web"]
        .instances
        .iter()
        .map(|one| one.task_id.clone())
        .collect();
    let launched = tasks.iter().chain([&more]).map(|task| Some(task.task_id.value.clone()));
    assert_eq!(known, launched.collect::<Vec<_>>());
    bench
        .services
        .remote()
        .change("web", Change::Restart, Some(2))
        .await
        .unwrap();

    bench
        .services
        .remote()
        .change("web", Change::Scale(1), None)
        .await
        .unwrap();
    bench.services.abort();
    bench.services = run(config.clone()).await.unwrap();
    bench.master.subscribe().await;
    let history = bench
        .services
        .remote()
        .versions("web")
        .await
        .unwrap()
        .unwrap()
        .version_numbers();
    assert_eq!(history, [1, 2, 3]);

    // A teardown deletes all state.
    bench.services.teardown().await.unwrap();
    bench.master.calls_so_far(call::Type::Subscribe);
    bench.services = run(config).await.unwrap();
    assert_eq!(bench.master.subscribe().await.framework_info.id, None);
    assert!(bench.services.remote().catalogue().services.is_empty());
}

#[tokio::test]
async fn a_fenced_scheduler_changes_and_launches_nothing() {
    for launches in [true, false] {
        let mut master = FakeMaster::start().await;
        let config = Config::replicated(master.masters(), "fake");
        let services = run(config).await.unwrap();
        master.subscribe().await;
        services.remote().put(web(1)).await.unwrap();
        let state = Kept::of(master.masters(), "services/fake");
        let (services_kept, tasks_kept) = (state.keys("service/").await.unwrap(), usize::from(launches));
        let other = r#"{"id": "another", "control": "127.0.0.1:1", "network": "far away", "beat": 7}"#;
        state.put("leader", other).await.unwrap();
        proffer_sdk::leadership::claim(&state, "service/").await.unwrap();
        if launches {
            master.offers(vec![big("o1", "a1")]);
        } else {
            let refused = services.remote().change("web", Change::Scale(2), None).await;
            let refused = format!("{:?}", refused.unwrap_err());
            assert!(
                refused.contains("another scheduler is now active") || refused == "Stopped",
                "{refused}"
            );
        }
        let ended = tokio::time::timeout(Duration::from_secs(20), services.wait()).await;
        assert!(
            matches!(ended, Ok(Err(Error::Program(proffer_sdk::program::Error::Replaced)))),
            "{ended:?}"
        );
        assert!(master.calls_so_far(call::Type::Accept).is_empty());
        // A launch that was stored but never sent is discarded at recovery.
        assert!(state.keys("task/").await.unwrap().len() <= tasks_kept);
        assert_eq!(state.keys("service/").await.unwrap().len(), services_kept.len());
        assert_eq!(state.get("leader").await.unwrap().unwrap().value, other.as_bytes());
    }
}

#[tokio::test]
async fn a_change_is_made_only_to_the_version_that_is_expected() {
    let bench = Bench::start().await;
    let web = "id: web\ncommand: x";
    for (head, body, status, version) in [
        ("PUT /v1/services/web?version=7", web, 409, Some(0)),
        ("PUT /v1/services/web?version=0", web, 201, Some(1)),
        ("PUT /v1/services/web?version=0", web, 409, Some(1)),
        (
            "POST /v1/services/web/scale?version=1",
            "{\"instances\": 4}",
            200,
            Some(2),
        ),
        (
            "POST /v1/services/web/scale?version=1",
            "{\"instances\": 5}",
            409,
            Some(2),
        ),
        ("POST /v1/services/web/scale", "{\"instances\": 100001}", 400, None),
        ("POST /v1/services/web/scale", "{\"size\": 1}", 400, None),
        ("POST /v1/services/web/scale", "", 400, None),
        ("POST /v1/services/none/scale", "{\"instances\": 5}", 404, None),
        ("POST /v1/services/web/rollback", "", 400, None),
        ("POST /v1/services/web/restart?version=2", "", 200, Some(3)),
        ("PUT /v1/services/web?version=3", "id: web\ncommand: y", 200, Some(4)),
        ("POST /v1/services/web/rollback?version=4", "", 200, Some(5)),
        ("POST /v1/services/web/rollback", "{\"version\": 1}", 200, Some(6)),
        ("POST /v1/services/web/rollback", "{\"version\": 99}", 400, None),
    ] {
        let (got, answer) = ask(&bench.services, head, body).await;
        assert_eq!(
            (got, answer["version"].as_u64()),
            (status, version),
            "{head} {body}: {answer}"
        );
    }
    let (_, versions) = ask(&bench.services, "GET /v1/services/web/versions", "").await;
    assert_eq!(
        (versions["version"].as_u64(), versions["instance_version"].as_u64()),
        (Some(6), Some(3))
    );
    let history = versions["history"].as_array().unwrap().iter();
    let instances: Vec<_> = history.map(|past| past["instance_version"].as_u64().unwrap()).collect();
    assert_eq!(instances, [1, 1, 3, 4, 3]);
}

#[tokio::test]
async fn a_rolling_update_ends_no_instance_before_another_is_ready_and_reverts_what_makes_no_progress() {
    let mut bench = Bench::start().await;
    let mut spec = web(2);
    spec.update.progress_deadline_seconds = 1.0;
    spec.readiness = Some(ReadinessCheck::new(Probe::http("http", "/")));
    let ready = |bench: &Bench, task: &TaskInfo| {
        let mut status = testing::status(&task.task_id, "a1", TaskState::TaskRunning);
        status.check_status = Some(CheckStatusInfo {
            http: Some(Http { status_code: Some(200) }),
            ..Default::default()
        });
        bench.master.update(status);
    };
    bench.put(spec.clone()).await;
    let old = bench.launch_on(vec![big("o1", "a1")]).await;
    old.iter().for_each(|task| ready(&bench, task));
    let settled = async |bench: &Bench| {
        let remote = bench.services.remote();
        let done = |catalogue: &proffer_services::Catalogue| {
            let web = &catalogue.services["web"];
            web.update.state == UpdateState::Done && web.is_settled()
        };
        tokio::time::timeout(Duration::from_secs(20), remote.wait_for(done))
            .await
            .unwrap()
            .unwrap()
    };
    settled(&bench).await;
    spec.env.insert("NEW".to_owned(), "1".to_owned());
    bench.put(spec.clone()).await;
    // An old instance is killed only after the extra instance is ready.
    let extra = bench.launch_on(vec![big("o2", "a1")]).await;
    assert_eq!(
        extra.iter().map(|task| env(task, "INSTANCE")).collect::<Vec<_>>(),
        ["web.2"]
    );
    ready(&bench, &extra[0]);
    for task in &old {
        assert_eq!(bench.master.kill().await.task_id, task.task_id);
        bench.says(task, TaskState::TaskKilled);
        let next = bench
            .launch_on(vec![big(&format!("o-{}", task.task_id.value), "a1")])
            .await
            .remove(0);
        assert_eq!(
            (env(&next, "INSTANCE"), env(&next, "NEW")),
            (env(task, "INSTANCE"), "1".to_owned())
        );
        ready(&bench, &next);
    }
    assert_eq!(bench.master.kill().await.task_id, extra[0].task_id);
    bench.says(&extra[0], TaskState::TaskKilled);
    let before = settled(&bench).await.services["web"].instance_version;

    // The next version never becomes ready, so it is rolled back without killing an old instance.
    spec.env.insert("NEW".to_owned(), "2".to_owned());
    bench.put(spec).await;
    let bad = bench.launch_on(vec![big("o3", "a1")]).await.remove(0);
    bench.says(&bad, TaskState::TaskRunning);
    assert_eq!(bench.master.kill().await.task_id, bad.task_id);
    bench.says(&bad, TaskState::TaskKilled);
    let catalogue = settled(&bench).await;
    let web = &catalogue.services["web"];
    assert_eq!(web.instance_version, before);
    assert_eq!(web.spec.env["NEW"], "1");
    let reason = web.update.rollback_reason.as_deref().unwrap();
    assert!(reason.contains("0 of 2 instances of version 3 are ready"), "{reason}");
}

#[tokio::test]
async fn only_a_version_that_has_run_is_reported_as_deployed_and_only_once() {
    let mut bench = Bench::start().await;
    let remote = bench.services.remote().clone();
    let is_in = |state| move |catalogue: &proffer_services::Catalogue| catalogue.services["web"].update.state == state;
    let mut spec = web(0);
    spec.update.min_ready_seconds = Some(3_600.0);
    bench.put(spec.clone()).await;
    bench.put(ServiceSpec { instances: 1, ..spec }).await;
    bench.crash_twice("o1", "retry").await;
    silence::waits(&bench, is_in(UpdateState::Paused)).await;
    assert_eq!(remote.versions("web").await.unwrap().unwrap().stable, None);
    let reported = async |bench: &mut Bench| bench.master.call(call::Type::Report).await.report.unwrap();
    assert_eq!(reported(&mut bench).await.kind, "update-failed");

    let mut spec = web(1);
    spec.update.min_ready_seconds = Some(0.1);
    bench.put(spec).await;
    let task = bench.launch_on(vec![big("o2", "a1")]).await.remove(0);
    bench.says(&task, TaskState::TaskRunning);
    assert_eq!(reported(&mut bench).await.kind, "deployed");
    bench.restart().await;
    bench.says(&task, TaskState::TaskRunning);
    silence::waits(&bench, is_in(UpdateState::Done)).await;
    bench.services.remote().remove("web").await.unwrap();
    assert_eq!(reported(&mut bench).await.kind, "removed");
}

#[tokio::test]
async fn a_crashing_update_is_reverted_to_a_first_version_that_is_still_observed() {
    let mut bench = Bench::start().await;
    let mut spec = web(1);
    spec.update.min_ready_seconds = Some(3_600.0);
    bench.put(spec.clone()).await;
    let first = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    bench.says(&first, TaskState::TaskRunning);
    bench.running("web", 1).await;
    spec.env.insert("NEW".to_owned(), "1".to_owned());
    bench.put(spec).await;
    bench.crash_twice("o2", "retry").await;
    let catalogue = silence::waits(&bench, |catalogue| {
        catalogue.services["web"].update.rollback_reason.is_some()
    })
    .await;
    assert_eq!(catalogue.services["web"].instance_version, 1);
    assert_eq!(catalogue.endpoints()[0].task_id, first.task_id.value);
}

#[tokio::test]
async fn a_service_asked_for_before_there_is_a_master_is_launched_when_there_is() {
    let mut master = FakeMaster::start().await;
    master.follow(None);
    let directory = tempfile::tempdir().unwrap();
    let services = run(Config::new(master.masters(), directory.path())).await.unwrap();
    services.remote().put(web(1)).await.unwrap();
    master.lead();
    assert!(master.subscribe().await.suppressed_roles.is_empty());
    master.call(call::Type::Request).await;
    assert!(master.calls_so_far(call::Type::Suppress).is_empty());
    let mut bench = Bench {
        master,
        services,
        directory,
    };
    assert_eq!(bench.launch_on(vec![big("o1", "a1")]).await.len(), 1);
    bench.services.stop().await.unwrap();
}
