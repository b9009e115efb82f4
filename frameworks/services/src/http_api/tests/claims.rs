//! Tests of host names, listeners, names and fixed ports between teams.

use super::*;

fn site(labels: &str) -> String {
    format!("command: x, instances: 0, ports: [{{name: http}}], labels: {{{labels}}}")
}

impl Bench {
    /// Replaces the scheduler by one that recovers its state.
    async fn fail_over(&mut self) {
        let mut config = Config::new(self.master.masters(), self._directory.path());
        config.program.role = "base".to_owned();
        self.services.abort();
        self.services = loop {
            match crate::run(config.clone()).await {
                Err(crate::Error::Store(crate::StoreError::Locked(_))) => tokio::task::yield_now().await,
                result => break result.unwrap(),
            }
        };
        self.master.subscribe().await;
        self.until(|catalogue| catalogue.connected).await;
    }

    async fn stop(&self, caller: &Caller, id: &str) {
        assert_eq!(self.ask(caller, &format!("DELETE /v1/services/{id}"), "").await.0, 202);
        self.until(|catalogue| !catalogue.services.contains_key(id)).await;
    }

    /// Waits until the host label that discovery shows to a caller has a value.
    async fn publishes(&self, caller: &Caller, id: &str, hosts: &str) {
        let published = async {
            let mut index = 0;
            loop {
                let directory = self
                    .ask(caller, &format!("GET /v1/discovery?index={index}"), "")
                    .await
                    .1;
                if directory["services"][id]["labels"]["proxy.http.host"] == hosts {
                    return;
                }
                index = directory["index"].as_u64().unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(30), published)
            .await
            .expect(hosts);
    }
}

#[tokio::test]
async fn routes_stay_with_their_role_through_an_update_a_stop_and_a_failover() {
    let mut bench = Bench::start().await;
    let shop = site("proxy.http.host: shop.org, proxy.http.listen: '8080'");
    let are_refused = async |bench: &Bench| {
        let hosts = [
            "SHOP.org",
            "own.org shop.org.",
            "*.shop.org",
            "shop.org/cart",
            "shop.org:80",
        ];
        let hosts = hosts.map(|host| format!("proxy.http.host: '{host}'"));
        let listeners = ["8080", "[::]:8080", "10.0.0.1:8080"].map(|address| format!("proxy.http.listen: '{address}'"));
        for labels in hosts.iter().chain(&listeners) {
            let (status, refusal) = bench.put(&bert(), "other", &site(labels)).await;
            assert_eq!((status, &refusal["field"]), (409, &json!("labels")), "{labels}");
        }
        assert_eq!(bench.put(&bert(), "shop", "command: x").await.0, 409);
    };
    assert_eq!(bench.put(&anna(), "shop", &shop).await.0, 201);
    are_refused(&bench).await;
    bench.put(&anna(), "shop", &site("")).await;
    are_refused(&bench).await;
    assert_eq!(bench.put(&anna(), "shop", &shop).await.0, 200);
    bench.stop(&anna(), "shop").await;
    bench.fail_over().await;
    are_refused(&bench).await;
    assert_eq!(bench.ask(&bert(), "GET /v1/claims", "").await.1, json!([]));
    assert_eq!(bench.ask(&bert(), "DELETE /v1/claims/host/shop.org", "").await.0, 400);

    // Claims move with their service.
    assert_eq!(bench.put(&anna(), "shop", &shop).await.0, 201);
    assert_eq!(bench.ask(&anna(), "DELETE /v1/claims/host/shop.org", "").await.0, 400);
    let (status, moved) = bench
        .put(&Caller::unrestricted(), "shop", &format!("{shop}, role: b"))
        .await;
    assert_eq!((status, &moved["ignored_labels"]), (200, &Value::Null));
    assert_eq!(bench.put(&anna(), "again", &shop).await.0, 409);
}

#[tokio::test]
async fn a_grant_takes_a_domain_from_the_role_that_had_it() {
    let (bench, admin) = (Bench::start().await, Caller::unrestricted());
    bench
        .put(&bert(), "other", &site("proxy.http.host: www.shop.org own.org"))
        .await;
    let grant = "PUT /v1/grants/host/shop.org?role=a";
    assert_eq!(bench.ask(&anna(), grant, "").await.0, 403);
    let (status, refusal) = bench.ask(&admin, grant, "").await;
    let named = "host www.shop.org of the service `other` (role b). ";
    assert!(status == 409 && refusal.to_string().contains(named), "{refusal}");
    assert!(bench.status("other").ignored_labels.is_empty());
    let (status, forced) = bench.ask(&admin, &format!("{grant}&force=true"), "").await;
    let lost = json!({"kind": "host", "value": "www.shop.org", "state": "ignored", "role": "b", "service": "other"});
    assert_eq!((status, &forced["affected"]), (200, &json!([lost])));
    bench.publishes(&bert(), "other", "own.org").await;
    assert!(bench.status("other").ignored_labels[0].ends_with("granted to another role"));
    assert_eq!(
        bench
            .put(&bert(), "new", &site("proxy.http.host: new.shop.org"))
            .await
            .0,
        409
    );
    assert_eq!(
        bench
            .put(&anna(), "shop", &site("proxy.http.host: www.shop.org"))
            .await
            .0,
        201
    );
    assert!(bench.status("shop").ignored_labels.is_empty());

    // Without the grant, the earlier service wins again.
    let revoke = "DELETE /v1/grants/host/shop.org?role=a";
    let (status, refusal) = bench.ask(&admin, revoke, "").await;
    assert!(
        status == 409 && refusal.to_string().contains("`shop` (role a)"),
        "{refusal}"
    );
    let (status, forced) = bench.ask(&admin, &format!("{revoke}&force=true"), "").await;
    assert_eq!((status, &forced["affected"][0]["service"]), (200, &json!("shop")));
    assert!(bench.status("other").ignored_labels.is_empty());
}

#[tokio::test]
async fn a_kept_claim_that_a_grant_has_overridden_does_not_return() {
    let (mut bench, admin) = (Bench::start().await, Caller::unrestricted());
    bench
        .put(&anna(), "old", &site("proxy.http.host: www.shop.org own.org"))
        .await;
    bench.stop(&anna(), "old").await;
    let (status, granted) = bench.ask(&admin, "PUT /v1/grants/host/shop.org?role=b", "").await;
    let released = json!({"kind": "host", "value": "www.shop.org", "state": "released", "role": "a", "service": "old"});
    assert_eq!((status, &granted["affected"]), (200, &json!([released])));
    let shop = site("proxy.http.host: www.shop.org");
    assert_eq!(bench.put(&bert(), "new", &shop).await.0, 201);
    bench.fail_over().await;

    let revoked = bench.ask(&admin, "DELETE /v1/grants/host/shop.org?role=b", "").await;
    assert_eq!(revoked, (200, json!({"affected": []})));
    bench.publishes(&admin, "new", "www.shop.org").await;
    assert!(bench.status("new").ignored_labels.is_empty());
    assert_eq!(bench.put(&anna(), "old", &shop).await.0, 409);
    assert_eq!(
        bench.put(&bert(), "own", &site("proxy.http.host: own.org")).await.0,
        409
    );
}

#[tokio::test]
async fn revoking_one_of_two_grants_does_not_silently_displace_a_listener() {
    let (bench, admin) = (Bench::start().await, Caller::unrestricted());
    let ask = async |method: &str, role: &str| {
        let request = format!("{method} /v1/grants/listen/8080?role={role}");
        bench.ask(&admin, &request, "").await.0
    };
    bench
        .put(&anna(), "shop", &site("proxy.http.listen: '10.0.0.1:8080'"))
        .await;
    assert_eq!(ask("PUT", "all").await, 400);
    assert_eq!(
        [ask("PUT", "b").await, ask("PUT", "a").await, ask("PUT", "b").await],
        [409, 200, 200]
    );
    assert_eq!(
        [
            ask("DELETE", "a").await,
            ask("DELETE", "b").await,
            ask("DELETE", "a").await
        ],
        [409, 200, 200]
    );
}

#[tokio::test]
async fn the_loser_of_a_stored_conflict_keeps_only_the_route_at_its_own_proxy() {
    let (mut bench, admin) = (Bench::start().await, Caller::unrestricted());
    for (id, role, created) in [("shop", "a", 1), ("other", "b", 2)] {
        let spec = ServiceSpec::from_yaml(&format!(
            "{{id: {id}, role: {role}, {}}}",
            site("proxy.http.host: shop.org")
        ));
        let stored = json!(crate::versions::Versions::first(spec.unwrap(), 1, created, 0));
        let path = bench._directory.path().join(format!("services/{id}.json"));
        std::fs::write(path, stored.to_string()).unwrap();
    }
    bench.fail_over().await;
    bench.publishes(&admin, "other", "shop.org").await;
    let (status, updated) = bench.put(&bert(), "other", &site("proxy.http.host: shop.org")).await;
    assert!(status == 200 && updated["ignored_labels"][0].is_string(), "{updated}");
    bench.stop(&anna(), "shop").await;
    bench.publishes(&admin, "other", "").await;
    assert_eq!(
        bench.put(&anna(), "shop", &site("proxy.http.host: shop.org")).await.0,
        201
    );
    bench.publishes(&admin, "shop", "shop.org").await;
    bench.publishes(&admin, "other", "").await;
    bench.publishes(&bert(), "other", "shop.org").await;
    assert_eq!(
        bench.ask(&admin, "PUT /v1/grants/host/shop.org?role=a", "").await.0,
        409
    );
}

#[tokio::test]
async fn a_fixed_port_is_not_given_to_another_role_between_two_tasks() {
    let mut bench = Bench::start().await;
    let fixed = "command: x, ports: [{name: http, port: 31000}]";
    bench.put(&anna(), "web", fixed).await;
    let task = bench.launch_on("a").await.remove(0);
    assert_eq!(bench.ask(&anna(), "DELETE /v1/services/web", "").await.0, 202);
    bench
        .master
        .update(testing::status(&task.task_id, "a1", TaskState::TaskKilled));
    bench.until(|catalogue| catalogue.services.is_empty()).await;
    bench.fail_over().await;

    bench.put(&bert(), "fixed", fixed).await;
    bench.put(&bert(), "dynamic", "command: x, ports: [{name: http}]").await;
    assert_eq!(bench.launch_on("b").await.len(), 1);
    bench
        .until(|catalogue| catalogue.services["dynamic"].instances[0].task_id.is_some())
        .await;
    assert_eq!(bench.status("dynamic").instances[0].ports[0].port, 31_001);
    assert_eq!(bench.ask(&anna(), "DELETE /v1/claims/port/31000", "").await.0, 200);
    assert_eq!(bench.launch_on("b").await[0].name, "fixed");
}
