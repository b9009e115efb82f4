//! Polling of the operator API for agent drains and for the reason why workers wait. The scheduler API reports neither.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::response::get_agents;
use proffer_sdk::Sender;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::wait_reason::ClusterSnapshot;

use crate::pool::{Drain, Input, Pool, millis};

/// Large clusters are polled less often: the interval grows by `INTERVAL` for every this many agents.
const AGENTS_PER_INTERVAL: usize = 200;
const INTERVAL_FACTOR_MAX: usize = 10;
const INTERVAL: Duration = Duration::from_secs(1);

/// Polls until the scheduler stops. An idle pool makes no calls.
pub(crate) async fn poll<M: From<Input>>(
    mut operator: OperatorClient,
    framework_id: FrameworkId,
    pool: Arc<Mutex<Pool>>,
    sender: Sender<M>,
) {
    let mut interval_factor = 1;
    loop {
        tokio::time::sleep(INTERVAL * interval_factor as u32).await;
        let (has_tasks, has_waiting) = {
            let pool = pool.lock();
            (pool.has_tasks(), pool.has_waiting())
        };
        let snapshot = match (has_waiting, has_tasks) {
            (true, _) => ClusterSnapshot::fetch(&mut operator, Some(&framework_id)).await,
            (false, true) => operator.get_agents().await.map(|list| {
                let mut snapshot = ClusterSnapshot::default();
                snapshot.agents = list.agents;
                snapshot
            }),
            (false, false) => Ok(ClusterSnapshot::default()),
        };
        let agents = snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.agents);
        interval_factor = (1 + agents.len() / AGENTS_PER_INTERVAL).min(INTERVAL_FACTOR_MAX);
        let drains = agents.iter().filter_map(drain).collect();
        if sender.send_bounded(Input::Drains(drains).into()).await.is_err() {
            return;
        }
        if let (Err(error), true) = (&snapshot, has_tasks) {
            tracing::warn!(%error, "failed to check for draining agents; retrying");
        }
        let input = match snapshot {
            _ if !has_waiting => continue,
            Ok(snapshot) => Input::Snapshot(Box::new(snapshot)),
            Err(error) if error.is_rejection() => Input::Explanation("waiting for resources".to_owned()),
            Err(_) => Input::Explanation("waiting for a leading master".to_owned()),
        };
        let _ = sender.send_bounded(input.into()).await;
    }
}

fn drain(agent: &get_agents::Agent) -> Option<Drain> {
    let grace = agent.drain_info.as_ref()?.config.max_grace_period;
    let times = agent.estimated_drain_start_time.zip(grace);
    Some(Drain {
        agent_id: agent.agent_info.id.clone()?,
        deadline: times.map(|(start, grace)| millis(start.nanoseconds) + millis(grace.nanoseconds)),
    })
}
