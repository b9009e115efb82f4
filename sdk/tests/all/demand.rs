//! Declared demand, against the fake master.

use proffer_sdk::offers::{Constraint, Matcher, TaskShape};
use proffer_sdk::proto::demand::{self, REQUESTS_MAX};
use proffer_sdk::proto::v1::framework_info::capability;
use proffer_sdk::proto::v1::scheduler::call::Type;
use proffer_sdk::proto::v1::{Label, Request, TaskState, TaskStatus};
use proffer_sdk::testing::{self, FakeMaster};
use proffer_sdk::tonic::Status;
use proffer_sdk::{Context, Demand, Driver, Framework, Offers, Options, RequestOptions, Scheduler, Sender, Task};

type Action = Box<dyn FnOnce(&mut Context<Message>) + Send>;

struct Message(Action);

/// Launches one task of one CPU on each batch of offers, and reports each update as an event.
struct Scripted;

impl Scheduler for Scripted {
    type Message = Message;

    async fn offers(&mut self, context: &mut Context<Message>, offers: Offers) {
        let task = Task::command("t", "true").cpus(1.0);
        if let Some(place) = Matcher::new(&offers).place(task.shape()) {
            context.launch(place, task);
        }
    }

    async fn update(&mut self, context: &mut Context<Message>, status: TaskStatus) {
        context.report("update", "t", &format!("{:?}", demand::leave_by(&status)));
    }

    async fn message(&mut self, context: &mut Context<Message>, Message(action): Message) {
        action(context);
    }
}

struct Harness {
    master: FakeMaster,
    sender: Sender<Message>,
}

fn framework(roles: &[&str]) -> Framework {
    Framework::new("f").roles(roles.iter().copied()).gpus()
}

impl Harness {
    async fn start(version: &str, framework: Framework) -> Self {
        let mut master = FakeMaster::start().await;
        master.set_version(version);
        let driver = Driver::new(Scripted, Options::new(master.masters(), framework));
        let sender = driver.sender();
        tokio::spawn(driver.run());
        master.subscribe().await;
        let mut harness = Harness { master, sender };
        // The decline proves that the driver has handled SUBSCRIBED.
        harness.decline().await;
        harness
    }

    async fn decline(&mut self) {
        self.master
            .offers(vec![testing::offer("small", "a1", 0.1, 64.0, 1..=2)]);
        self.master.decline().await;
    }

    fn act(&self, action: impl FnOnce(&mut Context<Message>) + Send + 'static) {
        assert!(self.sender.send(Message(Box::new(action))).is_ok());
    }

    /// States a demand, and returns the calls that follow.
    async fn set(&mut self, demand: Demand) -> String {
        self.act(move |context| context.set_demand(demand));
        self.calls().await
    }

    /// Sets the count of one request, and returns the calls that follow.
    async fn set_count(&mut self, id: &'static str, count: u32) -> String {
        self.act(move |context| context.set_demand_counts([(id.to_owned(), count)]));
        self.calls().await
    }

    /// Returns the calls since the last time, grouped by type.
    async fn calls(&mut self) -> String {
        self.act(|context| context.report("barrier", "t", ""));
        self.master.call(Type::Report).await;
        let kinds = [Type::Suppress, Type::UpdateFramework, Type::Request, Type::Revive];
        let calls = kinds.into_iter().flat_map(|kind| self.master.calls_so_far(kind));
        let texts: Vec<String> = calls
            .map(
                |call| match (call.suppress, call.request, call.revive, call.update_framework) {
                    (Some(call), ..) => format!("suppress {}", call.roles.join(" ")),
                    (_, Some(call), ..) => format!("request [{}]", describe(&call.requests)),
                    (_, _, Some(call), _) => format!("revive {}", call.roles.join(" ")),
                    (.., update) => match update.and_then(|update| update.offer_constraints) {
                        Some(_) => "constrain".to_owned(),
                        None => "update".to_owned(),
                    },
                },
            )
            .collect();
        texts.join(", ")
    }
}

fn describe(requests: &[Request]) -> String {
    let describe = |request: &Request| {
        let (cpus, options) = (&request.resources[0], RequestOptions::read(request).unwrap());
        if options.count_only {
            return format!("{}={}", options.id.unwrap(), request.count());
        }
        let role = cpus.allocation_info.as_ref().unwrap().role();
        match options.any_offers {
            true => format!("{role}:any"),
            false => format!(
                "{role}:{}x{}{}",
                request.count(),
                cpus.scalar.unwrap().value,
                options.id.unwrap_or_default()
            ),
        }
    };
    requests.iter().map(describe).collect::<Vec<_>>().join(" ")
}

fn cpus(cpus: f64) -> TaskShape {
    TaskShape::default().cpus(cpus)
}

fn wanting(requests: &[(&str, u32, f64)]) -> Demand {
    let mut demand = Demand::new();
    for (role, count, size) in requests {
        demand.add(role, &cpus(*size), *count);
    }
    demand
}

#[tokio::test]
async fn only_changes_are_sent_and_only_growth_revives() {
    let mut test = Harness::start("0.1.3", framework(&["a", "b"])).await;
    let first = wanting(&[("a", 2, 1.0), ("a", 1, 4.0), ("a", 1, 1.0)]);
    assert_eq!(
        test.set(first.clone()).await,
        "suppress b, request [a:3x1 a:1x4], revive a"
    );
    assert_eq!(test.set(first).await, "");
    assert_eq!(
        test.set(wanting(&[("a", 5, 1.0)])).await,
        "request [a:5x1]",
        "nothing is filtered"
    );
    test.decline().await;
    assert_eq!(test.set(wanting(&[("a", 4, 1.0)])).await, "request [a:4x1]");
    assert_eq!(test.set(wanting(&[("a", 5, 1.0)])).await, "request [a:5x1], revive a");
    assert_eq!(
        test.set(wanting(&[("b", 1, 1.0)])).await,
        "suppress a, request [b:1x1], revive b"
    );
    assert_eq!(test.set(Demand::new()).await, "suppress b, request []");
}

#[tokio::test]
async fn the_demand_is_sent_again_after_a_launch_and_a_resubscription() {
    let mut test = Harness::start("0.1.3", framework(&["*"])).await;
    test.set(wanting(&[("*", 1, 1.0)])).await;
    test.master.offers(vec![testing::offer("o1", "a1", 4.0, 64.0, 1..=2)]);
    test.master.accept().await;
    // The scheduler still wants one task, which could use the declined rest of the offer.
    assert_eq!(test.calls().await, "request [*:1x1], revive *");

    test.master.break_stream();
    assert!(test.master.subscribe().await.suppressed_roles.is_empty());
    test.decline().await;
    assert_eq!(test.calls().await, "request [*:1x1]");
}

#[tokio::test]
async fn the_demand_of_a_role_waits_for_its_subscription() {
    let mut test = Harness::start("0.1.3", framework(&["a"])).await;
    assert_eq!(test.set(wanting(&[("b", 1, 1.0)])).await, "suppress a");
    test.act(|context| context.update_framework(framework(&["b", "c"])));
    assert_eq!(test.calls().await, "update, request [b:1x1], revive b");
}

#[tokio::test]
async fn any_offers_for_one_role_keep_the_other_requests_unless_the_master_is_old() {
    let mut options = RequestOptions::default();
    options.id = Some("-job".to_owned());
    let mut demand = wanting(&[("a", 1, 2.0)]);
    demand.add_with("a", &cpus(2.0), 2, options);
    for (version, declared, with_any) in [
        ("0.10.0", "request [a:1x2 a:2x2-job]", "request [a:1x2 a:2x2-job b:any]"),
        ("0.1.2", "request [a:3x2]", "request []"),
    ] {
        let mut test = Harness::start(version, framework(&["a", "b"])).await;
        assert_eq!(
            test.set(demand.clone()).await,
            format!("suppress b, {declared}, revive a")
        );
        assert_eq!(
            test.set(demand.clone().any_offers("b").clone()).await,
            format!("{with_any}, revive b")
        );
    }
}

#[tokio::test]
async fn beyond_the_limit_each_role_keeps_the_head_of_its_queue() {
    let mut test = Harness::start("0.1.3", framework(&["a", "b"])).await;
    let mut demand = Demand::new();
    for size in 1..=1_000 {
        demand.add("a", &cpus(size.into()), 1);
    }
    demand.add("b", &cpus(1.0), 1);
    let calls = test.set(demand).await;
    assert!(
        calls.starts_with("request [a:1x1 a:1x2 ") && calls.contains(" b:1x1 a:any]"),
        "{calls}"
    );
    assert!(calls.matches(':').count() <= REQUESTS_MAX);
}

#[tokio::test]
async fn rejected_requests_and_constraints_are_withdrawn() {
    let mut test = Harness::start("0.1.3", framework(&["a"])).await;
    test.set(wanting(&[("a", 1, 1.0)])).await;
    test.master.refuse(Type::Request, Status::invalid_argument("no"));
    test.act(|context| context.set_demand(wanting(&[("a", 1, 2.0)])));
    while !test
        .master
        .call(Type::Request)
        .await
        .request
        .unwrap()
        .requests
        .is_empty()
    {}

    let on_rack = |rack: &str| {
        Demand::new()
            .add("a", &cpus(1.0).constraint(Constraint::equals("rack", rack)), 1)
            .clone()
    };
    assert_eq!(test.set(on_rack("r1")).await, "constrain, request [a:1x1]");
    test.master
        .refuse(Type::UpdateFramework, Status::invalid_argument("no"));
    let second = on_rack("r2");
    test.act(|context| context.set_demand(second));
    while test
        .master
        .call(Type::UpdateFramework)
        .await
        .update_framework
        .unwrap()
        .offer_constraints
        .is_some()
    {}
}

#[tokio::test]
async fn a_gang_on_an_old_master_revives_periodically() {
    let mut test = Harness::start("0.1.2", framework(&["a"])).await;
    let mut options = RequestOptions::default();
    (options.id, options.gang) = (Some("g".to_owned()), true);
    test.set(Demand::new().add_with("a", &cpus(1.0), 2, options).clone())
        .await;
    test.decline().await;
    test.master.call(Type::Revive).await;
}

#[tokio::test]
async fn a_scheduler_that_states_its_demand_sees_agents_with_gpus() {
    let mut test = Harness::start("0.1.3", Framework::new("f")).await;
    test.act(|context| context.set_demand(wanting(&[("*", 1, 1.0)])));
    let update = test.master.call(Type::UpdateFramework).await.update_framework.unwrap();
    let mut capabilities = update.framework_info.capabilities.iter();
    assert!(capabilities.any(|capability| capability.r#type() == capability::Type::GpuResources));
}

#[tokio::test]
async fn the_notice_for_an_elastic_task_is_delivered() {
    let mut test = Harness::start("0.1.3", framework(&["*"])).await;
    let mut status = testing::status(&"t".into(), "a1", TaskState::TaskRunning);
    test.master.update(status.clone());
    test.master.call(Type::Report).await;
    let (key, value) = (demand::LEAVE_BY.to_owned(), Some("7".to_owned()));
    status.labels.get_or_insert_default().labels.push(Label { key, value });
    status.uuid = None;
    test.master.update(status);
    let report = test.master.call(Type::Report).await;
    assert!(format!("{report:?}").contains("Some(7)"), "{report:?}");
}

#[test]
fn dedicated_and_lent_offers_are_not_combined_with_others() {
    let offer = |id: &str| testing::offer(id, "a1", 1.0, 64.0, 1..=2);
    let mut lent = offer("lent");
    lent.lent_until = Some(Default::default());
    let offers = [
        offer("plain"),
        testing::dedicated(offer("own"), "r"),
        testing::dedicated(offer("other"), "s"),
        lent,
    ];
    let mut matcher = Matcher::new(&offers);
    assert!(matcher.place(&cpus(2.0)).is_none() && matcher.place_for("r", &cpus(2.0)).is_none());
    let placed = std::iter::from_fn(|| matcher.place_for("r", &cpus(1.0)));
    let used: Vec<String> = placed.flat_map(|place| place.offer_ids).map(|id| id.value).collect();
    assert_eq!(used, ["own", "plain"]);
    assert_eq!(matcher.place(&cpus(1.0)).unwrap().offer_ids, ["lent".into()]);
    assert!(matcher.place(&cpus(1.0)).is_none() && matcher.place_dedicated("s", &cpus(1.0)).is_some());
}

/// Starts a scheduler with the requests `p` and `q`, each for five tasks.
async fn with_named_requests(version: &str) -> Harness {
    let mut test = Harness::start(version, framework(&["a"])).await;
    let mut demand = Demand::new();
    for id in ["p", "q"] {
        let mut options = RequestOptions::default();
        options.id = Some(id.to_owned());
        demand.add_with("a", &cpus(1.0), 5, options);
    }
    test.set(demand).await;
    test
}

#[tokio::test]
async fn a_count_is_sent_alone_while_the_master_has_its_request() {
    let mut test = with_named_requests("0.1.4").await;
    test.decline().await;
    assert_eq!(test.set_count("p", 0).await, "request [p=0]");
    assert_eq!(test.set_count("p", 2).await, "request [p=2], revive a");
    assert_eq!(test.set_count("unknown", 1).await, "");

    test.set_count("p", 0).await;
    test.act(|context| context.offer_again());
    assert_eq!(test.calls().await, "request [a:5x1q]");
    assert_eq!(test.set_count("p", 1).await, "request [a:1x1p a:5x1q]");
}

#[tokio::test]
async fn a_master_that_reads_no_counts_gets_the_whole_demand() {
    let mut old = with_named_requests("0.1.3").await;
    assert_eq!(old.set_count("p", 4).await, "request [a:4x1p a:5x1q]");

    let mut test = with_named_requests("0.1.4").await;
    test.master.refuse(Type::Request, Status::invalid_argument("no"));
    test.act(|context| context.set_demand_counts([("p".to_owned(), 4)]));
    while describe(&test.master.call(Type::Request).await.request.unwrap().requests) != "a:4x1p a:5x1q" {}
    assert_eq!(test.set_count("p", 0).await, "request [a:5x1q]");
}
