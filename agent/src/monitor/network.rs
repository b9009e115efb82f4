//! The periodic repair and inspection of the host's network.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::container::networks;
use crate::core::Input;
use crate::event::Event;
use crate::launch::launcher::Launcher;

const INTERVAL: Duration = Duration::from_secs(15);

/// Repairs what containers need and keeps the agent's attributes current, for as long as the agent runs.
pub(crate) async fn run(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let launcher = Arc::clone(&launcher);
        let inspected = tokio::task::spawn_blocking(move || {
            launcher.networks.reconcile();
            networks::attributes(&launcher.config.attributes, &launcher.networks)
        });
        if let Ok(attributes) = inspected.await {
            let _ = events.send(Event::Input(Input::Attributes(attributes))).await;
        }
    }
}
