//! A connection of HTTP/1.1 that sends a large answer is served by threads that give way.
//!
//! To hand megabytes to the kernel, and to encrypt them, would keep a thread that also carries offers and launches.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::view::in_background;

/// Marks a response that takes long to send.
#[derive(Debug, Clone, Copy)]
pub(super) struct Large;

/// Where one connection is served.
#[derive(Debug, Clone, Default)]
pub(super) struct Lane(Arc<AtomicBool>);

type Connection = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Lane {
    /// For the connection's own handlers: it moves when it waits the next time.
    pub(super) fn set_slow(&self, is_slow: bool) {
        self.0.store(is_slow, Ordering::Relaxed);
    }

    /// Serves the connection to its end. It also ends when this is dropped.
    pub(super) async fn serve(self, mut connection: Connection) {
        let home = Handle::current();
        loop {
            let Some(leaving) = self.stay(false, connection, &home).await else {
                return;
            };
            let (_waits, dropped) = oneshot::channel::<()>();
            let (lane, home) = (self.clone(), home.clone());
            let away = in_background(async move {
                tokio::select! {
                    back = lane.stay(true, leaving, &home) => back,
                    _ = dropped => None,
                }
            });
            let Ok(Some(back)) = away.await else { return };
            connection = back;
        }
    }

    /// Gives the connection back when it wants the other lane; none when it has ended. Its timers and its tasks are always at `home`.
    async fn stay(&self, is_slow: bool, mut connection: Connection, home: &Handle) -> Option<Connection> {
        let moves = poll_fn(|context| {
            let _home = is_slow.then(|| home.enter());
            match connection.as_mut().poll(context) {
                Poll::Ready(()) => Poll::Ready(false),
                Poll::Pending if self.0.load(Ordering::Relaxed) == is_slow => Poll::Pending,
                Poll::Pending => Poll::Ready(true),
            }
        });
        moves.await.then_some(connection)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::task::yield_now;

    use super::*;

    fn is_in_background() -> bool {
        std::thread::current().name() == Some("senders")
    }

    #[tokio::test]
    async fn a_connection_changes_lanes_and_leaves_its_tasks_at_home() {
        let lane = Lane::default();
        let (own, (told, heard)) = (lane.clone(), oneshot::channel());
        let connection = async move {
            let mut places = vec![is_in_background()];
            for is_slow in [true, false] {
                own.set_slow(is_slow);
                yield_now().await;
                tokio::time::sleep(Duration::ZERO).await;
                let task = tokio::spawn(async { is_in_background() }).await;
                places.extend([is_in_background(), task.unwrap()]);
            }
            told.send(places).unwrap();
        };
        lane.serve(Box::pin(connection)).await;
        assert_eq!(heard.await.unwrap(), [false, true, false, false, false]);
    }

    #[tokio::test]
    async fn a_connection_in_the_slow_lane_ends_with_its_server() {
        let lane = Lane::default();
        lane.set_slow(true);
        let ((moved, has_moved), (lives, has_ended)) = (oneshot::channel(), oneshot::channel::<()>());
        let serving = tokio::spawn(lane.serve(Box::pin(async move {
            let _lives = lives;
            yield_now().await;
            moved.send(is_in_background()).unwrap();
            pending().await
        })));
        assert!(has_moved.await.unwrap());
        serving.abort();
        assert!(has_ended.await.is_err());
    }
}
