use std::pin::pin;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use futures_util::StreamExt as _;
use tower::ServiceExt as _;

use super::*;
use crate::discovery::directory::tests::{addresses, web};

/// A mutable directory and its routes.
struct Bench {
    sender: watch::Sender<LatestDirectory>,
    directory: Directory,
    router: Router,
}

impl Bench {
    fn new() -> Self {
        let (sender, latest) = watch::channel(None);
        Self {
            sender,
            directory: Directory::new(100),
            router: router(latest, Publisher::default()),
        }
    }

    fn becomes(&mut self, ready: &[bool]) {
        self.directory.update(&web(ready), &addresses());
        self.sender.send_replace(Some(Arc::new(self.directory.clone())));
    }

    /// Sends a request. Returns the status, the index and the number of instances.
    fn ask(&self, query: &str) -> impl Future<Output = (u16, u64, usize)> + use<> {
        let request = Request::get(format!("/v1/discovery?{query}"))
            .body(Body::empty())
            .unwrap();
        let render = self.router.clone().oneshot(request);
        async {
            let render = render.await.unwrap();
            let status = render.status().as_u16();
            let body = to_bytes(render.into_body(), usize::MAX).await.unwrap();
            let json: serde_json::Value = serde_json::from_slice(&body).unwrap();
            let instances = json["services"]["web"]["instances"].as_array().map_or(0, Vec::len);
            (status, json["index"].as_u64().unwrap_or_default(), instances)
        }
    }
}

/// Polls a future once, and returns true if it is pending.
fn pends(future: &mut (impl Future + Unpin)) -> bool {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    pin!(future).poll(&mut context).is_pending()
}

#[tokio::test]
async fn a_long_poll_waits_for_the_next_index() {
    let mut bench = Bench::new();
    assert_eq!(bench.ask("").await.0, 503);
    let waiting = tokio::spawn(bench.ask("index=0"));
    bench.becomes(&[true, false]);
    assert_eq!(waiting.await.unwrap(), (200, 101, 1));
    assert_eq!(bench.ask("").await, (200, 101, 1));
    assert_eq!(bench.ask("all=true").await, (200, 101, 2));
    assert_eq!(bench.ask("service=db").await, (200, 100, 0));

    let mut one = pin!(bench.ask("index=101&service=web"));
    let mut other = pin!(bench.ask("index=100&service=db&wait=0.05"));
    assert!(pends(&mut one));
    assert!(pends(&mut other));
    bench.becomes(&[true, true]);
    assert_eq!(one.await, (200, 102, 2));
    assert_eq!(other.await, (200, 100, 0), "the time was up");
    assert_eq!(bench.ask("index=7&wait=600").await, (200, 102, 2), "it knows less");
    assert_eq!(
        bench.ask("index=999&wait=600").await,
        (200, 102, 2),
        "it knows what never was"
    );
}

#[tokio::test]
async fn a_parameter_that_is_not_accepted_is_named() {
    let bench = Bench::new();
    for query in ["wait=-1", "wait=601", "wait=NaN", "index=x", "all=yes", "srevice=web"] {
        assert_eq!(bench.ask(query).await.0, 400, "{query}");
    }
    let one = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
    let rejection = DiscoveryRequest::parse(&one("wait", "601")).unwrap_err();
    assert_eq!(
        rejection.to_string(),
        "`wait` is \"601\"; accepted: seconds from 0 to 600"
    );
}

#[tokio::test]
async fn the_number_of_watchers_is_limited() {
    let mut bench = Bench::new();
    bench.becomes(&[true]);
    let mut waiting: Vec<_> = (0..WATCHERS_MAX)
        .map(|_| Box::pin(bench.ask("index=101&wait=60")))
        .collect();
    for one in &mut waiting {
        assert!(pends(one));
    }
    assert_eq!(bench.ask("index=101").await.0, 503);
    drop(waiting);
    assert_eq!(bench.ask("").await.0, 200);
}

#[test]
fn a_team_at_its_share_of_watchers_leaves_room_for_the_others() {
    use proffer_proto::access::{Grant, Grants, Right};

    let caller = |name: &str, rights: &[(Right, &str)]| {
        let grant = |(right, role): &(Right, &str)| Grant {
            right: (*right).into(),
            roles: vec![(*role).to_owned()],
        };
        let rights = rights.iter().map(grant).collect();
        Caller::new(
            name,
            Grants {
                rights,
                ..Grants::default()
            },
        )
    };
    let state = HandlerState {
        latest: watch::channel(None).1,
        proxy_watchers: watcher_pool(),
        other_watchers: watcher_pool(),
        publisher: Publisher::default(),
    };
    let fill = |caller: Caller| Vec::from_iter(std::iter::from_fn(|| state.admit_watcher(&caller).ok()));
    let held = [
        caller("bert", &[(Right::Run, "b"), (Right::List, ALL)]),
        caller("berta", &[(Right::Run, "b/x")]),
        caller("anna", &[(Right::Run, "a")]),
        caller("ingress", &[(Right::List, ALL)]),
        Caller::unrestricted(),
    ]
    .map(fill);
    assert_eq!(held.each_ref().map(Vec::len), [1024, 0, 512, 1024, 1316]);
}

#[tokio::test]
async fn a_slow_stream_reader_skips_to_the_latest_state() {
    let mut bench = Bench::new();
    let permit = watcher_pool().try_acquire(&Tenant::System, 1).unwrap();
    let mut stream = pin!(events(bench.sender.subscribe(), DiscoveryRequest::default(), permit));
    bench.becomes(&[true]);
    let told = |event: Option<Result<Event, Infallible>>| format!("{:?}", event.unwrap().unwrap());
    assert!(told(stream.next().await).contains("id: 101"));
    for _ in 0..500 {
        bench.becomes(&[true, true]);
        bench.becomes(&[true, false]);
    }
    let next = told(stream.next().await);
    assert!(next.contains("id: 1101"), "{next}");
    assert!(pends(&mut stream.next()));
}
