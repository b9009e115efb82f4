//! The queue of messages from a program to its scheduler or executor.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The maximum number of queued messages from [`Sender::send_bounded`].
const QUEUED_MAX: usize = 1024;

type Queued<M> = (M, Option<OwnedSemaphorePermit>);

/// Sends messages to a scheduler or an executor from any task or thread. Cheap to clone.
#[derive(Debug)]
pub struct Sender<M> {
    messages: mpsc::UnboundedSender<Queued<M>>,
    permits: Arc<Semaphore>,
}

#[derive(Debug)]
pub(crate) struct Receiver<M>(mpsc::UnboundedReceiver<Queued<M>>);

pub(crate) fn channel<M>() -> (Sender<M>, Receiver<M>) {
    let (messages, receiver) = mpsc::unbounded_channel();
    let permits = Arc::new(Semaphore::new(QUEUED_MAX));
    (Sender { messages, permits }, Receiver(receiver))
}

impl<M> Clone for Sender<M> {
    fn clone(&self) -> Self {
        Sender {
            messages: self.messages.clone(),
            permits: self.permits.clone(),
        }
    }
}

impl<M> Sender<M> {
    /// Sends a message without waiting, however many are queued. Returns it as the error if the receiver has stopped.
    pub fn send(&self, message: M) -> Result<(), M> {
        self.push((message, None))
    }

    /// Like [`send`](Self::send), but waits while 1,024 messages from this method are queued. Use it for a source that
    /// can outpace the receiver. Do not await it in a handler of the receiver, which takes no messages meanwhile.
    ///
    /// ```
    /// async fn forward(lines: Vec<String>, scheduler: proffer_sdk::Sender<String>) {
    ///     for line in lines {
    ///         if scheduler.send_bounded(line).await.is_err() {
    ///             break;
    ///         }
    ///     }
    /// }
    /// ```
    pub async fn send_bounded(&self, message: M) -> Result<(), M> {
        // Dropping the receiver drops the queued permits, so this wait always ends.
        let permit = self.permits.clone().acquire_owned().await.ok();
        self.push((message, permit))
    }

    fn push(&self, queued: Queued<M>) -> Result<(), M> {
        self.messages.send(queued).map_err(|refused| refused.0.0)
    }
}

impl<M> Receiver<M> {
    /// Returns the next message. Cancel safe.
    pub(crate) async fn recv(&mut self) -> Option<M> {
        self.0.recv().await.map(|(message, _permit)| message)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_bounded_send_waits_until_there_is_capacity_or_the_receiver_is_dropped() {
        let (sender, mut receiver) = channel();
        for number in 0..QUEUED_MAX {
            sender.send_bounded(number).await.unwrap();
        }
        tokio::task::yield_now().await;
        let (mut first, mut second) = (pin!(sender.send_bounded(7)), pin!(sender.send_bounded(8)));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        assert_eq!(sender.send(9), Ok(()));
        assert_eq!(receiver.recv().await, Some(0));
        assert_eq!(first.await, Ok(()));
        drop(receiver);
        assert_eq!(second.await, Err(8));
    }
}
