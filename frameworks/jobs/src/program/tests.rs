//! The scheduler against a scripted master.

use proffer_proto::v1::TaskState;
use proffer_proto::v1::scheduler::call;
use proffer_sdk::Caller;
use proffer_sdk::testing::{self, FakeMaster};
use serde_json::json;
use tokio::sync::oneshot;

use super::*;
use crate::request::Action;
use crate::spec::JobSpec;

/// The master counts each launch against the demand. If a task finishes in the batch in which another is launched, the
/// scheduler's own count stays the same, and the master's falls to zero.
#[tokio::test]
async fn demand_is_declared_again_after_each_launch() {
    let mut master = FakeMaster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let jobs = JobsProgram {
        default_role: "*".to_owned(),
        cache: WriteCache::default(),
        uploads: Arc::new(Uploads::new(directory.path().join("uploads"))),
        is_standby: watch::channel(false).0,
    };
    let config = program::Config::new(master.masters(), "jobs");
    let handle = program::listen(config, jobs).await.unwrap().lead().await.unwrap();
    master.subscribe().await;
    master.call(call::Type::Suppress).await;
    // With an image, the scheduler does not ask the masters for its Unix user.
    let spec = json!({ "name": "squares", "image": "busybox", "command": "true", "array": "1-20", "parallel": 2, "cpus": 1, "mem": 32 });
    let (reply, response) = oneshot::channel();
    let request = Request {
        caller: Caller::unrestricted(),
        action: Action::Submit(Box::new(JobSpec::from_value(spec).unwrap())),
        reply,
    };
    handle.remote().send(request).unwrap();
    response.await.unwrap().unwrap();
    let mut running = None;
    for round in 0..10 {
        if let Some(task_id) = running {
            master.update(testing::status(&task_id, "a1", TaskState::TaskFinished));
        }
        master.offers(vec![testing::offer(
            &format!("o{round}"),
            "a1",
            1.0,
            1024.0,
            31000..=31009,
        )]);
        let launch = master.accept().await.operations.remove(0).launch.unwrap();
        running = Some(launch.task_infos[0].task_id.clone());
        // A count of two is from before the launch.
        let mut count = 2;
        while count == 2 {
            count = master.call(call::Type::Request).await.request.unwrap().requests[0].count();
        }
        assert_eq!(count, 1);
    }
}
