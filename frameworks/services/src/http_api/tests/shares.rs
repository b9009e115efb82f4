//! Tests of the limits of one service and of one team.

use super::*;

#[tokio::test]
async fn labels_and_versions_of_one_service_are_bounded() {
    let bench = Bench::start().await;
    let text = "x".repeat(100_000);
    let (status, refusal) = bench
        .put(&bert(), "web", &format!("command: x, labels: {{a: {text}}}"))
        .await;
    assert_eq!((status, &refusal["field"]), (400, &json!("labels")));

    let spec = format!("command: x, instances: 0, env: {{A: {text}, B: {text}, C: {text}, D: {text}}}");
    assert_eq!(bench.put(&bert(), "web", &spec).await.0, 201);
    for _ in 0..6 {
        assert_eq!(bench.ask(&bert(), "POST /v1/services/web/restart", "").await.0, 200);
    }
    let versions = bench.services.remote().versions("web").await.unwrap().unwrap();
    assert_eq!(versions.version_numbers(), [3, 4, 5, 6]);
}

#[tokio::test]
async fn a_team_at_its_limit_of_roles_reuses_or_frees_one() {
    let bench = Bench::start().await;
    let put = async |id: &str, role: u32| {
        let spec = format!("command: x, instances: 0, role: b/r{role}");
        bench.put(&bert(), id, &spec).await
    };
    for number in 0..100 {
        assert_eq!(put(&format!("s{number}"), number).await.0, 201);
    }
    let (status, refusal) = put("new", 100).await;
    assert!(
        status == 400 && refusal.to_string().contains("all services of one role"),
        "{refusal}"
    );
    assert_eq!(put("reusing", 1).await.0, 201);
    assert_eq!(bench.ask(&bert(), "DELETE /v1/services/s0", "").await.0, 202);
    bench.until(|catalogue| !catalogue.services.contains_key("s0")).await;
    assert_eq!(put("new", 100).await.0, 201);
}
