//! Services that run from images.

use proffer_sdk::proto::v1::scheduler::call;
use proffer_sdk::proto::v1::{Label, Labels, TaskInfo, TaskState};
use proffer_sdk::testing;
use proffer_services::ServiceSpec;
use proffer_services::versions::Change;

use super::{Bench, big, web};

const DIGEST: &str = "sha256:2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";

/// The task's image, and whether a cached copy is allowed.
fn image(task: &TaskInfo) -> (&str, bool) {
    let image = task
        .container
        .as_ref()
        .unwrap()
        .mesos
        .as_ref()
        .unwrap()
        .image
        .as_ref()
        .unwrap();
    (&image.docker.as_ref().unwrap().name, image.cached())
}

#[tokio::test]
async fn all_instances_of_a_version_run_from_the_same_image() {
    let mut bench = Bench::start().await;
    let spec = ServiceSpec {
        image: Some("app:1".to_owned()),
        ..web(1)
    };
    bench.put(spec).await;
    let first = bench.launch_on(vec![big("o1", "a1")]).await.remove(0);
    assert_eq!(image(&first), ("app:1", false));

    let mut starting = testing::status(&first.task_id, "a1", TaskState::TaskStarting);
    starting.message = Some("image: 2 of 3 layers, 40 of 111 MB".to_owned());
    bench.master.update(starting);
    let says = |catalogue: &proffer_services::Catalogue| {
        let progress = catalogue.services["web"].instances[0].progress.as_deref();
        progress == Some("image: 2 of 3 layers, 40 of 111 MB")
    };
    bench.services.remote().wait_for(says).await.unwrap();

    let mut running = testing::status(&first.task_id, "a1", TaskState::TaskRunning);
    let label = Label {
        key: "image_digest".to_owned(),
        value: Some(DIGEST.to_owned()),
    };
    running.labels = Some(Labels { labels: vec![label] });
    bench.master.update(running);
    bench.running("web", 1).await;
    bench.master.calls_so_far(call::Type::Revive);
    bench.says(&first, TaskState::TaskFailed);
    bench.master.call(call::Type::Revive).await;
    let second = bench.launch_on(vec![big("o2", "a2")]).await.remove(0);
    assert_eq!(image(&second), (format!("app:1@{DIGEST}").as_str(), true));

    // A restart resolves the tag again.
    bench.says(&second, TaskState::TaskRunning);
    bench.running("web", 1).await;
    bench.master.calls_so_far(call::Type::Revive);
    bench
        .services
        .remote()
        .change("web", Change::Restart, None)
        .await
        .unwrap();
    bench.master.call(call::Type::Revive).await;
    let third = bench.launch_on(vec![big("o3", "a3")]).await.remove(0);
    assert_eq!(image(&third), ("app:1", false));
}
