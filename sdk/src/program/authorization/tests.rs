//! Authorization at the control port, for callers whose tokens are cached.

use axum::body::{Body, to_bytes};
use proffer_proto::v1::scheduler::Subject;
use tower::ServiceExt as _;

use super::*;
use crate::framework::Framework;

struct Port {
    guard: Guard,
    framework: watch::Sender<FrameworkInfo>,
}

fn identity(name: &str, rights: &[(Right, &str)]) -> Me {
    let grant = |(right, role): &(Right, &str)| Grant {
        right: (*right).into(),
        roles: vec![(*role).to_owned()],
    };
    Me {
        name: Some(name.to_owned()),
        grants: Grants {
            rights: rights.iter().map(grant).collect(),
            ..Grants::default()
        },
        closed: true,
        ..Me::default()
    }
}

impl Port {
    /// A scheduler that may run in `web` and `db`, with the subjects `/shop` in `web` and `/store` in `db`.
    fn new(framework: Framework) -> Self {
        let mut config = Config::new("127.0.0.1:1".parse().unwrap(), "things");
        config.role = "web".to_owned();
        let publisher = Publisher::default();
        for (name, role) in [("shop", "web"), ("store", "db")] {
            publisher.publish(Subject {
                name: name.to_owned(),
                role: Some(role.to_owned()),
                path: Some(format!("/{name}")),
                ..Subject::default()
            });
        }
        let framework = watch::Sender::new(framework.build());
        let guard = Guard::new(config, Vec::new(), framework.subscribe(), publisher);
        guard.update_cluster(&identity("things", &[(Right::Run, "web"), (Right::Run, "db")]));
        Self { guard, framework }
    }

    /// Returns the status, and either the handler's view of the caller or the rejection reason.
    async fn ask(&self, caller: Option<&Me>, method: &str, path: &str) -> (u16, String) {
        let mut request = Request::builder().method(method).uri(path);
        if let Some(identity) = caller {
            let entry = (Instant::now(), identity.clone());
            self.guard.0.credential_cache.lock().insert("pfr_x".to_owned(), entry);
            request = request.header(header::AUTHORIZATION, "Bearer pfr_x");
        }
        let handler = async |caller: Caller| {
            let (name, runs) = (caller.name().unwrap_or("-"), caller.runs_in("db"));
            format!("{name} reads={} db={runs}", caller.reads())
        };
        let router = self.guard.protect(Router::new().fallback(handler));
        let response = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, String::from_utf8(body.into()).unwrap())
    }
}

fn ok(text: &str) -> (u16, String) {
    (200, text.to_owned())
}

#[tokio::test(start_paused = true)]
async fn requests_are_checked_by_the_role_of_their_subject_or_else_by_every_present_role() {
    let port = Port::new(Framework::new("things").role("web"));
    let anna = identity("anna", &[(Right::Run, "web")]);
    let bert = identity("bert", &[(Right::Run, "db")]);
    assert_eq!(
        port.ask(Some(&anna), "PUT", "/new").await,
        ok("anna reads=true db=false")
    );
    port.framework
        .send_modify(|framework| framework.roles.push("db".to_owned()));
    assert_eq!(port.ask(Some(&anna), "DELETE", "/shop").await.0, 200);
    assert_eq!(port.ask(Some(&bert), "DELETE", "/store").await.0, 200);
    for method in ["GET", "DELETE"] {
        let hidden = port.ask(Some(&anna), method, "/store").await;
        assert_eq!(hidden.0, 403);
        assert_eq!(hidden, port.ask(Some(&anna), method, "/missing").await);
    }
    let lena = identity("lena", &[(Right::List, "all")]);
    assert_eq!(port.ask(Some(&lena), "GET", "/").await, ok("lena reads=false db=false"));
    assert_eq!(port.ask(Some(&lena), "PUT", "/shop").await.0, 403);
}

#[tokio::test(start_paused = true)]
async fn a_shared_scheduler_gets_the_callers_of_the_roles_that_it_serves() {
    let port = Port::new(Framework::new("things").role("web").shared());
    let bert = identity("bert", &[(Right::Run, "db")]);
    assert_eq!(
        port.ask(Some(&bert), "PUT", "/shop").await,
        ok("bert reads=false db=true")
    );
    let carl = identity("carl", &[(Right::Run, "mail")]);
    assert_eq!(port.ask(Some(&carl), "GET", "/").await.0, 403);
    let administrator = identity(ADMINISTRATOR, &[(Right::Run, "all")]);
    assert_eq!(
        port.ask(Some(&administrator), "GET", "/").await,
        ok("- reads=true db=true")
    );
}

#[tokio::test(start_paused = true)]
async fn only_an_open_cluster_gives_permissions_to_callers_without_a_token() {
    let port = Port::new(Framework::new("things").role("web"));
    assert_eq!(port.ask(None, "GET", "/shop").await.0, 401);
    assert_eq!(port.ask(None, "GET", "/health").await, ok("- reads=false db=false"));
    port.guard
        .0
        .cluster
        .send_modify(|cluster| cluster.requires_authentication = false);
    assert_eq!(port.ask(None, "PUT", "/store").await, ok("- reads=true db=true"));
    let anna = identity("anna", &[(Right::Run, "web")]);
    assert_eq!(port.ask(Some(&anna), "PUT", "/store").await.0, 403);
}
