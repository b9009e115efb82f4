//! Polling of the operator API for agent drains and for the reason why workers wait. The scheduler API reports neither.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::response::{Explain, get_agents};
use proffer_sdk::Sender;
use proffer_sdk::operator::OperatorClient;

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
    describe: fn(&Explain) -> String,
    sender: Sender<M>,
) {
    let mut interval_factor = 1;
    loop {
        tokio::time::sleep(INTERVAL * interval_factor as u32).await;
        let (has_tasks, has_waiting) = {
            let pool = pool.lock();
            (pool.has_tasks(), pool.has_waiting())
        };
        let mut drains = Vec::new();
        if has_tasks {
            match operator.get_agents().await {
                Ok(list) => {
                    interval_factor = (1 + list.agents.len() / AGENTS_PER_INTERVAL).min(INTERVAL_FACTOR_MAX);
                    drains.extend(list.agents.iter().filter_map(drain));
                }
                Err(error) => tracing::warn!(%error, "failed to check for draining agents; retrying"),
            }
        }
        if sender.send_bounded(Input::Drains(drains).into()).await.is_err() {
            return;
        }
        if has_waiting {
            let reason = match operator.explain(Some(framework_id.clone()), None).await {
                Ok(explanation) => describe(&explanation),
                Err(error) if error.is_rejection() => "resources".to_owned(),
                Err(_) => "a leading master".to_owned(),
            };
            let explanation = Input::Explanation(format!("waiting for {reason}"));
            let _ = sender.send_bounded(explanation.into()).await;
        }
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
