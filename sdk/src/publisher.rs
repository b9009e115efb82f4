//! What a scheduler tells the masters of what it runs, for the web pages and `proffer status`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_proto::v1::TimeInfo;
use proffer_proto::v1::scheduler::call::publish::Name;
use proffer_proto::v1::scheduler::{Call, Subject, call};
use proffer_units::unix_time;
use prost::Message as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::calls::build;

/// A subject is sent at most so often.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// Masters forget what they have not heard for an hour.
const REFRESH_INTERVAL: Duration = Duration::from_secs(20 * 60);
/// The masters take no larger subject.
const SUBJECT_BYTES_MAX: usize = 64 << 10;
/// So much is sent at once, about.
const CALL_BYTES: usize = 1 << 20;

/// Tells the masters what a scheduler runs. Cheap to clone; [`Driver::publisher`](crate::Driver::publisher) and
/// [`Context::publisher`](crate::Context::publisher) give it.
///
/// What is published is sent when it has changed, at most once a second, and again after each new subscription. Nothing waits for it.
///
/// ```
/// use proffer_sdk::proto::v1::scheduler::{Subject, subject::Condition};
///
/// # fn example(publisher: proffer_sdk::Publisher) {
/// publisher.publish(Subject {
///     kind: "backup".into(),
///     name: "nightly".into(),
///     condition: Some(Condition::Changing.into()),
///     text: Some("It has copied 3 of 8 disks.".into()),
///     ..Subject::default()
/// });
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Publisher(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    news: Notify,
}

#[derive(Debug, Default)]
struct State {
    subjects: BTreeMap<(String, String), Entry>,
    removed: Vec<Name>,
    /// The scheduler answers requests.
    takes_requests: bool,
    /// The master has been told of that, and of the first subjects.
    has_begun: bool,
    /// The master does not know of publishing.
    is_refused: bool,
}

#[derive(Debug)]
struct Entry {
    subject: Subject,
    is_new: bool,
    sent: Option<Instant>,
}

/// What is to be sent.
enum Due {
    Now(Box<Call>),
    At(Option<Instant>),
}

impl Publisher {
    /// Tells of a subject, in place of what was told before under its kind and name. Parts that have no room are left out, from the last on.
    /// Where `since` is unset, it is when the subject was first published with its finding, or else with its condition.
    pub fn publish(&self, subject: Subject) {
        if self.lock().put(truncate_to_limit(subject)) {
            self.0.news.notify_one();
        }
    }

    /// A subject is no more.
    pub fn withdraw(&self, kind: &str, name: &str) {
        if self.lock().remove(kind, name) {
            self.0.news.notify_one();
        }
    }

    /// Tells of all subjects of a kind: others are no more.
    pub fn publish_all(&self, kind: &str, subjects: impl IntoIterator<Item = Subject>) {
        let mut state = self.lock();
        let known = state.subjects.keys().filter(|(known, _)| known == kind);
        let mut gone: std::collections::BTreeSet<String> = known.map(|(_, name)| name.clone()).collect();
        let mut changes = false;
        for subject in subjects {
            gone.remove(&subject.name);
            changes |= state.put(truncate_to_limit(subject));
        }
        for name in gone {
            changes |= state.remove(kind, &name);
        }
        drop(state);
        if changes {
            self.0.news.notify_one();
        }
    }

    /// The role of the subject that a request's path is about.
    #[cfg(feature = "program")]
    pub(crate) fn role_at(&self, path: &str) -> Option<String> {
        let state = self.lock();
        let subjects = state.subjects.values().map(|entry| &entry.subject);
        proffer_proto::permissions::subject_role(subjects, path).map(str::to_owned)
    }

    /// Tells that the scheduler answers requests.
    pub(crate) fn take_requests(&self) {
        self.lock().takes_requests = true;
    }

    /// A master has subscribed the framework, and knows nothing yet.
    pub(crate) fn subscribed(&self) {
        let mut state = self.lock();
        state.removed.clear();
        (state.has_begun, state.is_refused) = (false, false);
        for entry in state.subjects.values_mut() {
            (entry.is_new, entry.sent) = (true, None);
        }
        drop(state);
        self.0.news.notify_one();
    }

    /// The master refuses a call. An older one refuses the first, which has no subjects.
    pub(crate) fn refused(&self, call: &call::Publish, reason: &str) {
        if call.subjects.is_empty() {
            tracing::debug!(reason, "the master does not support published workloads");
            self.lock().is_refused = true;
            return;
        }
        let names: Vec<&str> = call.subjects.iter().map(|subject| subject.name.as_str()).collect();
        tracing::warn!(?names, reason, "the master rejected the published workloads");
    }

    /// The next call, when it is time for it. Nothing is lost where the future is dropped.
    pub(crate) async fn next(&self) -> Call {
        loop {
            let news = self.0.news.notified();
            let due = self.lock().due(Instant::now());
            match due {
                Due::Now(call) => return *call,
                Due::At(Some(at)) => tokio::select! {
                    () = news => {}
                    () = sleep_until(at) => {}
                },
                Due::At(None) => news.await,
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn put(&mut self, mut subject: Subject) -> bool {
        let key = (subject.kind.clone(), subject.name.clone());
        if subject.since.is_none() {
            let before = self.subjects.get(&key).map(|entry| &entry.subject);
            let before = before.filter(|before| is_same(before, &subject));
            subject.since = before.map_or_else(|| Some(now()), |before| before.since);
        }
        self.removed
            .retain(|removed| removed.kind != key.0 || removed.name != key.1);
        match self.subjects.get_mut(&key) {
            Some(entry) if entry.subject == subject => false,
            Some(entry) => {
                (entry.subject, entry.is_new) = (subject, true);
                true
            }
            None => {
                let entry = Entry {
                    subject,
                    is_new: true,
                    sent: None,
                };
                self.subjects.insert(key, entry);
                true
            }
        }
    }

    fn remove(&mut self, kind: &str, name: &str) -> bool {
        let was_there = self.subjects.remove(&(kind.to_owned(), name.to_owned())).is_some();
        if was_there {
            self.removed.push(Name {
                kind: kind.to_owned(),
                name: name.to_owned(),
            });
        }
        was_there
    }

    fn due(&mut self, now: Instant) -> Due {
        if self.is_refused {
            return Due::At(None);
        }
        if !self.has_begun && (self.takes_requests || !self.subjects.is_empty()) {
            self.has_begun = true;
            let takes_requests = Some(self.takes_requests);
            return Due::Now(Box::new(build::publish(call::Publish {
                takes_requests,
                ..call::Publish::default()
            })));
        }
        let (mut subjects, mut bytes, mut next) = (Vec::new(), 0, None::<Instant>);
        for entry in self.subjects.values_mut() {
            let pause = if entry.is_new {
                PUBLISH_INTERVAL
            } else {
                REFRESH_INTERVAL
            };
            let at = entry.sent.map_or(now, |sent| sent + pause);
            if at > now {
                next = Some(next.map_or(at, |next| next.min(at)));
            } else if bytes < CALL_BYTES {
                bytes += entry.subject.encoded_len();
                (entry.is_new, entry.sent) = (false, Some(now));
                subjects.push(entry.subject.clone());
            }
        }
        if subjects.is_empty() && self.removed.is_empty() {
            return Due::At(next);
        }
        Due::Now(Box::new(build::publish(call::Publish {
            subjects,
            removed: std::mem::take(&mut self.removed),
            takes_requests: None,
        })))
    }
}

/// Whether a subject is as it was. What is worth a look is so in every condition.
fn is_same(before: &Subject, subject: &Subject) -> bool {
    before.finding == subject.finding && (subject.finding.is_some() || before.condition == subject.condition)
}

fn now() -> TimeInfo {
    let since = unix_time::now();
    TimeInfo {
        nanoseconds: i64::try_from(since.as_nanos()).unwrap_or(i64::MAX),
    }
}

/// The subject as masters take it.
fn truncate_to_limit(mut subject: Subject) -> Subject {
    let mut surplus = subject.encoded_len().saturating_sub(SUBJECT_BYTES_MAX);
    // Each part also has a tag, and a length of up to three bytes.
    while surplus > 0
        && let Some(part) = subject.parts.pop()
    {
        surplus = surplus.saturating_sub(part.encoded_len() + 2);
    }
    if surplus > 0 {
        subject.details = None;
    }
    subject
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::scheduler::subject::Part;

    use super::*;

    fn subject(name: &str, text: &str) -> Subject {
        Subject {
            since: Some(TimeInfo::default()),
            kind: "service".to_owned(),
            name: name.to_owned(),
            text: Some(text.to_owned()),
            ..Subject::default()
        }
    }

    async fn next(publisher: &Publisher) -> call::Publish {
        publisher.next().await.publish.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn changes_are_sent_once_a_second_and_all_after_a_new_subscription() {
        let publisher = Publisher::default();
        publisher.publish_all("service", [subject("web", "1"), subject("db", "1")]);
        assert_eq!(
            next(&publisher).await,
            call::Publish {
                takes_requests: Some(false),
                ..Default::default()
            }
        );
        assert_eq!(next(&publisher).await.subjects.len(), 2);
        let begun = Instant::now();
        publisher.publish(subject("web", "2"));
        publisher.publish(subject("web", "3"));
        let sent = next(&publisher).await;
        assert_eq!(
            (begun.elapsed(), sent.subjects),
            (PUBLISH_INTERVAL, vec![subject("web", "3")])
        );
        publisher.publish_all("service", [subject("web", "3")]);
        let sent = next(&publisher).await;
        assert_eq!((sent.subjects.len(), &*sent.removed[0].name), (0, "db"));
        publisher.subscribed();
        publisher.take_requests();
        assert!(next(&publisher).await.takes_requests());
        assert_eq!(next(&publisher).await.subjects, [subject("web", "3")]);
        assert_eq!(next(&publisher).await.subjects.len(), 1, "masters forget");
        assert!(begun.elapsed() > REFRESH_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_master_that_knows_nothing_of_this_is_asked_once() {
        let publisher = Publisher::default();
        publisher.publish(subject("web", "1"));
        publisher.refused(&next(&publisher).await, "no such call");
        let more = tokio::time::timeout(Duration::from_secs(5), publisher.next());
        assert!(more.await.is_err());
    }

    #[test]
    fn parts_without_room_are_left_out() {
        let part = |name: usize| Part {
            name: name.to_string(),
            text: Some("x".repeat(100)),
            ..Part::default()
        };
        let large = Subject {
            parts: (0..10_000).map(part).collect(),
            ..subject("web", "")
        };
        let fits = truncate_to_limit(large);
        assert!(fits.encoded_len() <= SUBJECT_BYTES_MAX);
        assert!(fits.parts.len() > 500, "{}", fits.parts.len());
        let details = Some("x".repeat(SUBJECT_BYTES_MAX));
        let fits = truncate_to_limit(Subject {
            details,
            ..subject("web", "text")
        });
        assert_eq!(fits, subject("web", "text"));
    }
}
