//! The periodic repair of the host's network configuration for containers, and the check of which networks are
//! available.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::container::networks;
use crate::core::Input;
use crate::event::Event;
use crate::launch::launcher::Launcher;

const INTERVAL: Duration = Duration::from_secs(15);

/// Periodically restores the parts of the host's network configuration that containers need, and updates the agent
/// attributes that list the available networks.
pub(crate) async fn run(launcher: Arc<Launcher>, events: mpsc::Sender<Event>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let launcher = Arc::clone(&launcher);
        let inspected = tokio::task::spawn_blocking(move || {
            launcher.networks.reconcile();
            let (grants, host) = (&launcher.config.network.network_roles, launcher.private_ports.host());
            networks::attributes(&launcher.config.attributes, &launcher.networks, grants, host)
        });
        if let Ok(attributes) = inspected.await {
            let _ = events.send(Event::Input(Input::Attributes(attributes))).await;
        }
    }
}
