//! Typed calls into a scheduler's event loop.

use std::fmt;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::RequestError;
use crate::messages::Sender;
use crate::scheduler::{Context, Scheduler};

type Function<S, M> = Box<dyn for<'a> FnOnce(&'a mut S, &'a mut Context<M>) -> BoxFuture<'a, ()> + Send>;

/// A function that waits for its turn in the event loop. The scheduler's message type needs a conversion from it.
pub struct Call<S: Scheduler>(Function<S, S::Message>);

impl<S: Scheduler> Call<S> {
    /// Runs the function, and sends its result to the caller.
    pub async fn run(self, scheduler: &mut S, context: &mut Context<S::Message>) {
        (self.0)(scheduler, context).await;
    }
}

impl<S: Scheduler> fmt::Debug for Call<S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Call")
    }
}

/// Runs a function in the event loop. A function that has begun runs to its end. One whose caller has left before its
/// turn is skipped, so that abandoned requests cost the loop nothing.
pub async fn call<S, T, F>(sender: &Sender<S::Message>, function: F) -> Result<T, RequestError>
where
    S: Scheduler<Message: From<Call<S>>>,
    T: Send + 'static,
    F: for<'a> FnOnce(&'a mut S, &'a mut Context<S::Message>) -> BoxFuture<'a, Result<T, RequestError>>,
    F: Send + 'static,
{
    let (reply, response) = oneshot::channel();
    let call = Call::<S>(Box::new(move |scheduler, context| {
        Box::pin(async move {
            if !reply.is_closed() {
                let _ = reply.send(function(scheduler, context).await);
            }
        })
    }));

    // If the scheduler has stopped, this drops `reply`.
    let _ = sender.send_bounded(call.into()).await;
    response.await.map_err(|_| RequestError::Stopped)?
}

/// Like [`call`], for a function that neither waits nor changes the scheduler.
pub async fn read<S, T>(
    sender: &Sender<S::Message>,
    function: impl FnOnce(&S) -> Result<T, RequestError> + Send + 'static,
) -> Result<T, RequestError>
where
    S: Scheduler<Message: From<Call<S>>>,
    T: Send + 'static,
{
    call(sender, |scheduler: &mut S, _| {
        Box::pin(std::future::ready(function(scheduler)))
    })
    .await
}
