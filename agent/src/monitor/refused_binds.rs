//! Polling for a running container's refused binds and connections.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::core::Input;
use crate::event::Event;
use crate::launch::launcher::Launcher;
use crate::spec::ContainerId;

/// The initial and the maximum poll interval. Polling slows down, because most programs bind their ports at start-up.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Reports new refusals until the future is dropped.
pub(crate) async fn watch(launcher: &Launcher, id: &ContainerId, events: &mpsc::Sender<Event>) -> Infallible {
    let (mut interval, mut reported, mut reported_connections) = (INTERVAL_MIN, None, None);
    loop {
        tokio::time::sleep(interval).await;
        interval = interval.mul_f64(1.25).min(INTERVAL_MAX);
        let refused = launcher.private_ports.refused(id);
        if let Some(refused) = refused.filter(|refused| refused.should_report(reported_connections.as_ref())) {
            reported_connections = Some(refused.clone());
            let input = Input::ConnectionsRefused(id.clone(), refused);
            let _ = events.send(Event::Input(input)).await;
        }
        let refused = launcher.containerizer.refused_binds(id);
        if let Some(refused) = refused.filter(|refused| refused.should_report(reported.as_ref())) {
            reported = Some(refused.clone());
            let input = Input::BindsRefused(id.clone(), refused);
            let _ = events.send(Event::Input(input)).await;
        }
    }
}
