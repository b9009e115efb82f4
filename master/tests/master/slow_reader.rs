//! Tests that a gRPC scheduler that does not read uses bounded memory and is disconnected, without affecting others.

use proffer_http::internal::stream_queue::QueueLimits;
use proffer_master::Server;
use proffer_proto::v1;
use proffer_proto::v1::scheduler::{Call, call};
use tonic::Code;

use crate::common::{config, framework, next, on_stream, scheduler, subscribed};

fn reconcile(framework: &proffer_proto::v1::FrameworkId) -> Call {
    let tasks = (0..2000).map(|number| call::reconcile::Task {
        task_id: format!("{number}-{}", "x".repeat(100)).into(),
        agent_id: None,
    });
    Call {
        framework_id: Some(framework.clone()),
        r#type: Some(call::Type::Reconcile as i32),
        reconcile: Some(call::Reconcile { tasks: tasks.collect() }),
        ..Call::default()
    }
}

/// Launches tasks on an earlier leader's offer, so that each is reported as lost.
fn launch(framework: &proffer_proto::v1::FrameworkId) -> Call {
    let tasks = (0..2000).map(|number| v1::TaskInfo {
        name: "late".into(),
        task_id: format!("{number}-{}", "x".repeat(100)).as_str().into(),
        agent_id: "earlier-S0".into(),
        ..Default::default()
    });
    let operation = v1::offer::Operation {
        r#type: Some(v1::offer::operation::Type::Launch.into()),
        launch: Some(v1::offer::operation::Launch {
            task_infos: tasks.collect(),
        }),
        ..Default::default()
    };
    Call {
        framework_id: Some(framework.clone()),
        r#type: Some(call::Type::Accept as i32),
        accept: Some(call::Accept {
            offer_ids: vec!["earlier-O1".to_owned().into()],
            operations: vec![operation],
            ..Default::default()
        }),
        ..Call::default()
    }
}

#[tokio::test]
async fn a_slow_reader_is_disconnected_and_the_master_goes_on() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let mut config = config(directory.path())?;
    config.stream_limits = QueueLimits {
        messages: 100_000,
        bytes: 2 << 20,
    };
    let server = Server::start(config).await?;
    let mut slow_client = scheduler(&server).await?;
    let mut slow = subscribed(&mut slow_client, framework("slow", 60.0)).await?;
    // Reconciliation updates are generated as the scheduler reads, and pending requests are bounded.
    let mut calls = 0;
    let refused = loop {
        let call = on_stream(&slow.stream_id, reconcile(&slow.id));
        match scheduler(&server).await?.submit(call).await {
            Ok(_) => calls += 1,
            Err(refused) => break refused,
        }
        assert!(calls < 1000, "all is taken");
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    // Other events queue in the stream until the master's limit is reached.
    let mut calls = 0;
    let refused = loop {
        let call = on_stream(&slow.stream_id, launch(&slow.id));
        match scheduler(&server).await?.submit(call).await {
            Ok(_) => calls += 1,
            Err(refused) => break refused,
        }
        assert!(calls < 1000, "the stream is never cut off");
    };
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
    let end = loop {
        match next(&mut slow.events).await {
            Ok(Some(_)) => {}
            Ok(None) => anyhow::bail!("the stream ended without saying why"),
            Err(status) => break status,
        }
    };
    assert_eq!(end.code(), Code::ResourceExhausted, "{end:?}");
    let mut client = scheduler(&server).await?;
    subscribed(&mut client, framework("other", 60.0)).await?;
    server.stop().await
}
