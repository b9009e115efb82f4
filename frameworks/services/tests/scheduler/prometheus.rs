//! The scrape targets for Prometheus.

use serde_json::json;

use super::adoption::offer_until_accepted;
use super::*;

#[tokio::test]
async fn running_instances_with_a_metrics_port_are_targets() {
    let mut bench = Bench::start().await;
    let labelled = "ports: [{name: metrics}, {name: http}], labels: {prometheus.port: http, prometheus.path: /prom}";
    for (id, fields, host, runs) in [
        ("a-starting", "ports: [{name: metrics}]", "10.0.0.1", false),
        ("b-plain", "ports: [{name: http}]", "10.0.0.2", true),
        (
            "c-typo",
            "ports: [{name: metrics}], labels: {prometheus.port: '80'}",
            "10.0.0.3",
            true,
        ),
        (
            "d-unready",
            "ports: [{name: metrics}], readiness: {command: x}",
            "10.0.0.4",
            true,
        ),
        ("e-labelled", labelled, "fd00::5", true),
    ] {
        let text = format!("{{id: {id}, command: x, {fields}}}");
        let (status, accepted) = ask(&bench.services, &format!("PUT /v1/services/{id}"), &text).await;
        assert_eq!((status, accepted["ignored_labels"].is_array()), (201, id == "c-typo"));
        let mut accept = offer_until_accepted(&mut bench.master, &[big("", host)]).await;
        let task = accept.operations.remove(0).launch.unwrap().task_infos.remove(0);
        if runs {
            bench.says(&task, TaskState::TaskRunning);
        }
    }
    let expected = json!([
        {"targets": ["10.0.0.4:31000"], "labels": {"service": "d-unready", "role": "*", "index": "0"}},
        {"targets": ["[fd00::5]:31001"],
         "labels": {"service": "e-labelled", "role": "*", "index": "0", "__metrics_path__": "/prom"}},
    ]);
    let get = async |query: &str| ask(&bench.services, &format!("GET /v1/discovery/prometheus{query}"), "").await;
    let is_listed = async {
        while get("?service=e-labelled").await.1 != json!([expected[1]]) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), is_listed).await.unwrap();
    assert_eq!(get("").await, (200, expected));
    assert_eq!(get("?index=1").await.0, 400);
}
