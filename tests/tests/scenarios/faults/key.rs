//! Crashes a master at each step of key rotation.

use std::collections::BTreeSet;

use anyhow::ensure;
use proffer_faults::Failpoint;
use proffer_master::faults::{KEY_DECIDED, KEY_REPLACED, KEY_STAGED};
use proffer_sdk::operator::AccessClient;
use proffer_tests::{Cluster, faults, require_isolation};

use crate::{proffer, until};

pub(super) const PLACES: &[Failpoint] = &[KEY_STAGED, KEY_DECIDED, KEY_REPLACED];

/// The distinct keys of the masters.
fn keys(cluster: &mut Cluster) -> anyhow::Result<BTreeSet<String>> {
    let read = |index| std::fs::read_to_string(cluster.local().master_work_directory(index).join("cluster.key"));
    Ok((0..3).map(read).collect::<Result<_, _>>()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn all_masters_have_one_key_in_the_end_whichever_ends_meanwhile() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("faults-key")
        .as_administrator()
        .masters(3)
        .faults()
        .start()
        .await?;
    let addresses = cluster.addresses();
    for &place in PLACES {
        for behind_leader in [0, 1] {
            settle(&mut cluster).await?;
            let before = keys(&mut cluster)?;
            let victim = (cluster.leader().await? + behind_leader) % 3;
            let ends = faults::ends_at(cluster.local().master_at(victim), place);
            faults::arm(cluster.local().master_at(victim), &faults::end_at(place))?;
            let revive = async {
                faults::ended_at(cluster.local().master_at(victim), place, ends).await?;
                anyhow::Ok(cluster.local().restart_master(victim).await?)
            };
            // Its output depends on which master crashed.
            let rotate = proffer(&addresses, &["access", "rotate-key", "--timeout=60"]);
            let (_, rotated) = tokio::try_join!(revive, rotate)?;
            let is_new = place.0 != KEY_STAGED.0;
            ensure!(is_new || !rotated.status.success(), "{rotated:?}");
            let message = String::from_utf8_lossy(&rotated.stderr);
            if !is_new && behind_leader == 0 {
                ensure!(message.contains("The key has not changed"), "{message}");
            }
            until(&format!("one key after {}", place.0), async || {
                let keys = keys(&mut cluster)?;
                Ok(keys.len() == 1 && (keys != before) == is_new)
            })
            .await?;
        }
    }
    settle(&mut cluster).await?;
    cluster.stop().await
}

/// Waits until the masters agree on a key, and the agent is connected with a certificate of that key.
async fn settle(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.caught_up().await?;
    until("the agent to be back", async || {
        let agents = cluster.operator().get_agents().await;
        let state = AccessClient::new(cluster.masters()).show().await;
        let is_there = agents.is_ok_and(|agents| matches!(&agents.agents[..], [agent] if agent.active));
        Ok(is_there && state.is_ok_and(|state| state.outdated.is_empty()))
    })
    .await
}
