//! Publishing of the status of a scheduler's workloads to the masters, for the web UI and `proffer status`. The
//! protocol calls a published workload, such as a service or a job, a *subject*.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_proto::internal::shares;
use proffer_proto::v1::TimeInfo;
use proffer_proto::v1::scheduler::call::publish::Name;
use proffer_proto::v1::scheduler::{Call, Subject, call};
use proffer_units::unix_time;
use prost::Message as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::calls::build;

/// The minimum interval between updates of one subject.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unchanged subject is sent again, because the masters expire a subject after an hour.
const REFRESH_INTERVAL: Duration = Duration::from_secs(20 * 60);
/// The largest subject that the masters accept.
const SUBJECT_BYTES_MAX: usize = 64 << 10;
/// The approximate size limit of one PUBLISH call.
const CALL_BYTES: usize = 1 << 20;
/// The minimum interval between reports of one team at its share of one limit.
const SHARE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The most reports of teams at their shares in that interval.
const SHARE_REPORTS_MAX: usize = 1024;

/// Publishes a scheduler's workloads, called subjects, to the masters. Get one from
/// [`Driver::publisher`](crate::Driver::publisher) or [`Context::publisher`](crate::Context::publisher). Cheap to
/// clone.
///
/// A subject is sent in the background when it changes, at most once a second, and again after each resubscription.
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
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    subjects: BTreeMap<(String, String), Entry>,
    removed: Vec<Name>,
    /// No subject is due before this time. It spares the event loop a pass over all subjects after each event.
    idle_until: Option<Instant>,
    /// True if the scheduler serves HTTP requests that the masters forward.
    takes_requests: bool,
    /// True once this subscription's first PUBLISH call was sent. That call tells the master the value of
    /// `takes_requests`.
    is_announced: bool,
    /// True if the master does not support publishing.
    is_unsupported: bool,
    /// The time of the last report, by team and limit.
    shares_reported: BTreeMap<(String, String), Instant>,
    /// The reports that are not sent yet, by team and limit.
    share_reports: BTreeMap<(String, String), Call>,
}

#[derive(Debug)]
struct Entry {
    subject: Subject,
    /// True if the master does not have the current version of the subject.
    is_dirty: bool,
    /// When the subject was last sent in this subscription.
    sent: Option<Instant>,
}

enum Due {
    Now(Box<Call>),
    At(Option<Instant>),
}

impl Publisher {
    /// Publishes a subject, replacing the one with the same kind and name. If the subject is too large, the last
    /// entries of its `parts` list are dropped.
    ///
    /// If `since` is unset, it defaults to the time at which the subject's current `finding` (the kind of problem that
    /// it has) was first published. Without a finding, the time of the current `condition` is used.
    pub fn publish(&self, subject: Subject) {
        if self.lock().put(truncate_to_limit(subject)) {
            self.0.changed.notify_one();
        }
    }

    /// Removes a subject.
    pub fn withdraw(&self, kind: &str, name: &str) {
        if self.lock().remove(kind, name) {
            self.0.changed.notify_one();
        }
    }

    /// Replaces all subjects of a kind.
    pub fn publish_all(&self, kind: &str, subjects: impl IntoIterator<Item = Subject>) {
        let mut state = self.lock();
        let known = state.subjects.keys().filter(|(known, _)| known == kind);
        let mut stale: std::collections::BTreeSet<String> = known.map(|(_, name)| name.clone()).collect();
        let mut has_changed = false;
        for subject in subjects {
            stale.remove(&subject.name);
            has_changed |= state.put(truncate_to_limit(subject));
        }
        for name in stale {
            has_changed |= state.remove(kind, &name);
        }
        drop(state);
        if has_changed {
            self.0.changed.notify_one();
        }
    }

    /// Reports a refusal because a team has used its share of a limit, so that `proffer status` names the team for
    /// five minutes. Call it at each refusal: it sends at most one report a minute for each team and limit.
    ///
    /// `team` is a role, and `limit` completes "its share of", such as `the instances`. Everyone who may list the team
    /// sees `refusal`.
    pub fn report_share(&self, team: &str, limit: &str, refusal: &str) {
        let (now, key) = (Instant::now(), (team.to_owned(), limit.to_owned()));
        let mut state = self.lock();
        let reported = &mut state.shares_reported;
        reported.retain(|_, at| now < *at + SHARE_REPORT_INTERVAL);
        if team.is_empty() || reported.contains_key(&key) || reported.len() >= SHARE_REPORTS_MAX {
            return;
        }
        reported.insert(key.clone(), now);
        if state.share_reports.len() < SHARE_REPORTS_MAX {
            let call = build::report(shares::REPORT_KIND, team, &format!("{limit}: {refusal}"));
            state.share_reports.insert(key, call);
        }
        drop(state);
        self.0.changed.notify_one();
    }

    /// Returns the role of the subject that a request path refers to.
    #[cfg(feature = "program")]
    pub(crate) fn role_at(&self, path: &str) -> Option<String> {
        let state = self.lock();
        let subjects = state.subjects.values().map(|entry| &entry.subject);
        proffer_proto::permissions::subject_role(subjects, path).map(str::to_owned)
    }

    /// Announces that the scheduler serves requests.
    pub(crate) fn enable_requests(&self) {
        self.lock().takes_requests = true;
    }

    /// Marks everything as unsent, for a new subscription.
    pub(crate) fn subscribed(&self) {
        let mut state = self.lock();
        state.removed.clear();
        state.idle_until = None;
        state.shares_reported.clear();
        (state.is_announced, state.is_unsupported) = (false, false);
        for entry in state.subjects.values_mut() {
            (entry.is_dirty, entry.sent) = (true, None);
        }
        drop(state);
        self.0.changed.notify_one();
    }

    /// Handles a rejected call. An older master rejects the initial call, which has no subjects.
    pub(crate) fn on_rejected(&self, call: &call::Publish, reason: &str) {
        if call.subjects.is_empty() {
            tracing::debug!(reason, "the master does not support published workloads");
            self.lock().is_unsupported = true;
            return;
        }
        let names: Vec<&str> = call.subjects.iter().map(|subject| subject.name.as_str()).collect();
        tracing::warn!(?names, reason, "the master rejected the published workloads");
    }

    /// Waits until the next call is due. Cancel safe.
    pub(crate) async fn next(&self) -> Call {
        loop {
            let changed = self.0.changed.notified();
            let due = self.lock().due(Instant::now());
            match due {
                Due::Now(call) => return *call,
                Due::At(Some(at)) => tokio::select! {
                    () = changed => {}
                    () = sleep_until(at) => {}
                },
                Due::At(None) => changed.await,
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
            let before = before.filter(|before| keeps_since(before, &subject));
            subject.since = before.map_or_else(|| Some(now()), |before| before.since);
        }
        self.removed
            .retain(|removed| removed.kind != key.0 || removed.name != key.1);
        self.idle_until = None;
        match self.subjects.get_mut(&key) {
            Some(entry) if entry.subject == subject => false,
            Some(entry) => {
                (entry.subject, entry.is_dirty) = (subject, true);
                true
            }
            None => {
                let entry = Entry {
                    subject,
                    is_dirty: true,
                    sent: None,
                };
                self.subjects.insert(key, entry);
                true
            }
        }
    }

    fn remove(&mut self, kind: &str, name: &str) -> bool {
        let was_present = self.subjects.remove(&(kind.to_owned(), name.to_owned())).is_some();
        if was_present {
            self.removed.push(Name {
                kind: kind.to_owned(),
                name: name.to_owned(),
            });
        }
        was_present
    }

    fn due(&mut self, now: Instant) -> Due {
        if self.is_unsupported {
            return Due::At(None);
        }
        if !self.is_announced && (self.takes_requests || !self.subjects.is_empty()) {
            self.is_announced = true;
            let takes_requests = Some(self.takes_requests);
            return Due::Now(Box::new(build::publish(call::Publish {
                takes_requests,
                ..call::Publish::default()
            })));
        }
        if let Some((_, report)) = self.share_reports.pop_first() {
            return Due::Now(Box::new(report));
        }
        if self.removed.is_empty() && self.idle_until.is_some_and(|until| now < until) {
            return Due::At(self.idle_until);
        }
        let (mut subjects, mut bytes, mut next) = (Vec::new(), 0, None::<Instant>);
        for entry in self.subjects.values_mut() {
            let interval = if entry.is_dirty {
                PUBLISH_INTERVAL
            } else {
                REFRESH_INTERVAL
            };
            let at = entry.sent.map_or(now, |sent| sent + interval);
            if at > now {
                next = Some(next.map_or(at, |next| next.min(at)));
            } else if bytes < CALL_BYTES {
                bytes += entry.subject.encoded_len();
                (entry.is_dirty, entry.sent) = (false, Some(now));
                subjects.push(entry.subject.clone());
            }
        }
        if subjects.is_empty() && self.removed.is_empty() {
            self.idle_until = next;
            return Due::At(next);
        }
        Due::Now(Box::new(build::publish(call::Publish {
            subjects,
            removed: std::mem::take(&mut self.removed),
            takes_requests: None,
        })))
    }
}

/// Returns true if `since` should be kept. A finding keeps its time when the condition changes.
fn keeps_since(before: &Subject, subject: &Subject) -> bool {
    before.finding == subject.finding && (subject.finding.is_some() || before.condition == subject.condition)
}

fn now() -> TimeInfo {
    let since = unix_time::now();
    TimeInfo {
        nanoseconds: i64::try_from(since.as_nanos()).unwrap_or(i64::MAX),
    }
}

fn truncate_to_limit(mut subject: Subject) -> Subject {
    let mut surplus = subject.encoded_len().saturating_sub(SUBJECT_BYTES_MAX);
    // Each part also has a tag and a length of up to three bytes.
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
        publisher.enable_requests();
        assert!(next(&publisher).await.takes_requests());
        assert_eq!(next(&publisher).await.subjects, [subject("web", "3")]);
        assert_eq!(next(&publisher).await.subjects.len(), 1, "masters forget");
        assert!(begun.elapsed() > REFRESH_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_master_that_knows_nothing_of_this_is_asked_once() {
        let publisher = Publisher::default();
        publisher.publish(subject("web", "1"));
        publisher.on_rejected(&next(&publisher).await, "no such call");
        let more = tokio::time::timeout(Duration::from_secs(5), publisher.next());
        assert!(more.await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_team_at_its_share_is_reported_once_a_minute() {
        let publisher = Publisher::default();
        for _ in 0..2 {
            for _ in 0..1000 {
                publisher.report_share("web", "the instances", "too many");
            }
            let report = publisher.next().await.report.unwrap();
            assert_eq!((&*report.subject, report.message()), ("web", "the instances: too many"));
            let more = tokio::time::timeout(SHARE_REPORT_INTERVAL, publisher.next());
            assert!(more.await.is_err());
        }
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
