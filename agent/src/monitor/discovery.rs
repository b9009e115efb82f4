//! The periodic scan for devices and isolator modules, which keeps the agent's resources current.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::config::Config;
use crate::container::containerizer::Containerizer;
use crate::core::Input;
use crate::event::Event;
use crate::launch::launcher::Launcher;

const INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(launcher: Arc<Launcher>, events: mpsc::Sender<Event>, mut amounts: BTreeMap<String, f64>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let launcher = Arc::clone(&launcher);
        let scanned = tokio::task::spawn_blocking(move || {
            launcher.containerizer.refresh_blocking();
            offered(&launcher.config, &launcher.containerizer)
        });
        let Ok(found) = scanned.await else { continue };
        // A resource that is no longer known must be withdrawn.
        amounts.values_mut().for_each(|amount| *amount = 0.0);
        amounts.extend(found);
        if !amounts.is_empty() {
            let _ = events.send(Event::Input(Input::Discovered(amounts.clone()))).await;
        }
    }
}

/// Returns the amounts of the discovered resources that `--resources` does not specify.
pub(crate) fn offered(config: &Config, containerizer: &Containerizer) -> BTreeMap<String, f64> {
    let mut amounts = containerizer.discovered();
    amounts.retain(|name, _| config.resources.iter().all(|resource| resource.name != *name));
    amounts
}
