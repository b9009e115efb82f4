//! Those who read at the same time.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use proffer_http::{Encoding, Refusal};
use proffer_master_core::view::{View, Visibility};
use proffer_proto::v1::master::call::Type;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::answer::SharedResponse;
use super::messages;
use super::outline::Outline;
use super::places::place;
use crate::driver::Handle;

/// So many answers are begun at a time. Who comes later waits, and shares the next with all who ask for the same.
const BEGUN_AT_ONCE: usize = 2;
/// An answer that has waited so long for its readers holds up nobody any more. Waiting for a processor does not count: more answers
/// at once would make each of them slower still.
const HOLDS_UP: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What is asked. Equal questions of one moment have the same answer for callers of equal visibility.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Question {
    /// A call whose answer [`is_long`](super::is_long).
    Call(Type, Encoding),
    /// A page, by its path and query.
    Page(String),
}

/// The key under which answers are shared.
type Key = (Question, Visibility);

/// Gives views of the cluster, and answers that are made of them.
#[derive(Debug, Clone)]
pub struct Readers {
    handle: Handle,
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    turns: Arc<Semaphore>,
    /// One after the other looks whether somebody has begun what he asks for.
    beginning: tokio::sync::Mutex<()>,
    begun: Mutex<Vec<Begun>>,
    has_begun: Notify,
}

#[derive(Debug)]
struct Begun {
    question: Key,
    at: Instant,
    answer: Weak<SharedResponse>,
}

impl Readers {
    /// Who reads what this driver knows.
    pub fn new(handle: Handle) -> Self {
        let state = State {
            turns: Arc::new(Semaphore::new(BEGUN_AT_ONCE)),
            beginning: tokio::sync::Mutex::default(),
            begun: Mutex::default(),
            has_begun: Notify::new(),
        };
        Self {
            handle,
            state: Arc::new(state),
        }
    }

    /// The cluster as it is now: with all that was changed before by who asks.
    ///
    /// # Errors
    /// 503 where this master does not lead, or stops.
    pub async fn view(&self, visibility: Visibility) -> Result<Arc<View>, Refusal> {
        let refused = |text: &str| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text);
        let view = self.handle.view().await;
        let view = view.map_err(|_| refused("the master is stopping"))?;
        let view = view.ok_or_else(|| refused("this master does not lead"))?;
        Ok(Arc::new(view.with_visibility(visibility)))
    }

    /// Answers a call whose answer [`is_long`](super::is_long).
    ///
    /// # Errors
    /// As [`Readers::view`].
    pub async fn call(
        &self,
        kind: Type,
        encoding: Encoding,
        visibility: Visibility,
    ) -> Result<Arc<SharedResponse>, Refusal> {
        let outline = move |view: &View| messages::answer(view, kind, encoding);
        self.answer(Question::Call(kind, encoding), visibility, outline).await
    }

    /// Answers a question, or shares the answer that somebody has begun since it was asked.
    ///
    /// # Errors
    /// As [`Readers::view`].
    pub async fn answer(
        &self,
        question: Question,
        visibility: Visibility,
        outline: impl FnOnce(&View) -> Outline + Send + 'static,
    ) -> Result<Arc<SharedResponse>, Refusal> {
        let asked = Instant::now();
        let question = (question, visibility);
        let state = &*self.state;
        let mut turn = pin!(state.turns.clone().acquire_owned());
        let turn = loop {
            let mut news = pin!(state.has_begun.notified());
            news.as_mut().enable();
            if let Some(answer) = state.find(&question, asked) {
                return Ok(answer);
            }
            tokio::select! {
                turn = &mut turn => break turn.ok(),
                () = news => {}
            }
        };
        let _alone = state.beginning.lock().await;
        if let Some(answer) = state.find(&question, asked) {
            return Ok(answer);
        }
        let at = Instant::now();
        let view = self.view(question.1.clone()).await?;
        let (outline, view) = place().await.work(move || (outline(&view), view)).await?;
        let answer = Arc::new(SharedResponse::new(view, outline, turn));
        let is_there = |begun: &Begun| begun.answer.strong_count() > 0;
        let mut all = state.begun.lock();
        all.retain(is_there);
        all.push(Begun {
            question,
            at,
            answer: Arc::downgrade(&answer),
        });
        drop(all);
        state.has_begun.notify_waiters();
        tokio::spawn(watch_over(Arc::downgrade(&answer)));
        Ok(answer)
    }
}

/// Gives the turn of an answer to others where its readers are slow.
async fn watch_over(begun: Weak<SharedResponse>) {
    let mut idle = Duration::ZERO;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(answer) = begun.upgrade() else { return };
        idle += LOOK_EVERY * u32::from(answer.is_idle());
        if idle >= HOLDS_UP {
            return answer.release_permit();
        }
    }
}

impl State {
    fn find(&self, question: &Key, asked: Instant) -> Option<Arc<SharedResponse>> {
        let all = self.begun.lock();
        let mut fitting = all
            .iter()
            .filter(|begun| begun.at >= asked && begun.question == *question);
        fitting.find_map(|begun| begun.answer.upgrade())
    }
}
