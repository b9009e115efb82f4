//! Tests of the size limits of one service.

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
