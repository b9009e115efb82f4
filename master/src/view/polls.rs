//! Questions that are asked again and again. Little changes between their answers, so each answer keeps what it wrote for the next.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use proffer_master_core::view::{Entry, View};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::outline::{Entries, Run};
use super::places::discard;

/// A question is polled from so many answers in a row on. Readers who only happen to come together cost no memory.
const IN_A_ROW: usize = 8;
/// After so long without a new answer, a question is forgotten.
const PAUSE: Duration = Duration::from_secs(2);
/// Text is forgotten where no later answer was written to its end for so long.
const STALE: Duration = Duration::from_secs(30);
/// What all questions keep together. The JSON of 10,000 agents with 100,000 tasks fits twice, as a run that has changed is there twice
/// for a moment. What does not fit is written anew each time.
const KEPT_BYTES_MAX: usize = 160 << 20;

static ROOM: Semaphore = Semaphore::const_new(KEPT_BYTES_MAX);

/// One question, for as long as it is asked.
#[derive(Debug, Default)]
pub(super) struct Poll(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    answers: usize,
    is_over: bool,
    /// Of the last answer that was written to its end, and when that was.
    latest: Option<(Instant, Arc<Memo>)>,
    /// Of the last answer that began to keep its text.
    begun: Weak<Memo>,
}

/// What one answer wrote.
#[derive(Debug)]
struct Memo {
    view: Arc<View>,
    /// By their first entries.
    runs: Mutex<HashMap<Entry, Arc<Kept>>>,
}

#[derive(Debug)]
struct Kept {
    entries: Box<[Entry]>,
    goes_on: bool,
    text: Bytes,
    /// Where each entry ends in it. A separator belongs to the entry behind it.
    ends: Box<[usize]>,
    /// None where there is no room to keep it.
    room: Option<SemaphorePermit<'static>>,
}

/// A run of an earlier answer.
struct Before {
    kept: Arc<Kept>,
    /// For each entry, whether it is still the same.
    holds: Vec<bool>,
}

/// How an answer to a polled question is written.
#[derive(Debug)]
pub(super) struct Reuse {
    poll: Arc<Poll>,
    view: Arc<View>,
    /// Until it is written to its end, or its readers are too slow.
    memos: Mutex<Option<Memos>>,
}

#[derive(Debug, Clone)]
struct Memos {
    own: Arc<Memo>,
    earlier: Option<Arc<Memo>>,
}

impl Poll {
    /// An answer begins. None while the question is not polled yet, or another answer writes the first text: two would keep it twice.
    pub(super) fn begin(self: &Arc<Self>, view: &Arc<View>) -> Option<Reuse> {
        let mut state = lock(&self.0);
        state.answers += 1;
        let is_first_under_way = state.latest.is_none() && state.begun.strong_count() > 0;
        if state.answers < IN_A_ROW || is_first_under_way {
            return None;
        }
        let own = Arc::new(Memo {
            view: view.clone(),
            runs: Mutex::default(),
        });
        state.begun = Arc::downgrade(&own);
        let earlier = state.latest.as_ref().map(|(_, latest)| latest.clone());
        Some(Reuse {
            poll: self.clone(),
            view: view.clone(),
            memos: Mutex::new(Some(Memos { own, earlier })),
        })
    }

    /// Waits until nobody asks any more, and forgets all.
    pub(super) async fn over(&self) {
        let mut seen = lock(&self.0).answers;
        loop {
            tokio::time::sleep(PAUSE).await;
            let mut state = lock(&self.0);
            if std::mem::replace(&mut seen, state.answers) == state.answers {
                state.is_over = true;
                return discard(state.latest.take());
            }
            // A view that stays makes the core keep all that changes twice.
            discard(state.latest.take_if(|(written, _)| written.elapsed() > STALE));
        }
    }
}

impl Reuse {
    /// The text of entries: of an earlier answer where they are as they were then. None when this answer keeps nothing any more.
    pub(super) fn write(&self, some: &Entries) -> Option<Vec<Bytes>> {
        let Memos { own, earlier } = lock(&self.memos).clone()?;
        let mut out = Vec::new();
        let text = |run: Run<'_>| {
            let before = earlier.as_ref().and_then(|earlier| earlier.find(run, &self.view));
            let kept = match before {
                Some(before) if before.is_all_of(run) => before.kept,
                before => Arc::new(self.mend(some, run, before.as_ref(), &mut out)),
            };
            let text = kept.text.clone();
            if kept.room.is_some() {
                lock(&own.runs).insert(run.entries[0], kept);
            }
            text
        };
        Some(some.runs().map(text).collect())
    }

    /// Writes the entries of a run that have changed, and copies the others.
    fn mend(&self, some: &Entries, run: Run<'_>, before: Option<&Before>, out: &mut Vec<u8>) -> Kept {
        out.clear();
        let end = |(index, entry): (usize, &Entry)| {
            let goes_on = run.goes_on || index > 0;
            match before.and_then(|before| before.text_of(*entry, goes_on)) {
                Some(text) => out.extend_from_slice(text),
                None => {
                    let entries = std::slice::from_ref(entry);
                    some.write(&self.view, Run { entries, goes_on }, out);
                }
            }
            out.len()
        };
        let ends = run.entries.iter().enumerate().map(end).collect();
        let bytes = u32::try_from(out.len()).ok();
        Kept {
            entries: run.entries.into(),
            goes_on: run.goes_on,
            text: Bytes::copy_from_slice(out),
            ends,
            room: bytes.and_then(|bytes| ROOM.try_acquire_many(bytes).ok()),
        }
    }

    /// All of it is written: later answers may use it.
    pub(super) fn finish(&self) {
        let Some(Memos { own, earlier }) = lock(&self.memos).take() else {
            return;
        };
        let mut state = lock(&self.poll.0);
        let is_newest = state
            .latest
            .as_ref()
            .is_none_or(|(_, latest)| latest.view.at() <= own.view.at());
        let unused = match is_newest && !state.is_over {
            true => state.latest.replace((Instant::now(), own)).map(|(_, older)| older),
            false => Some(own),
        };
        discard(Some((unused, earlier)));
    }

    /// Its readers are too slow to be waited for.
    pub(super) fn give_up(&self) {
        discard(lock(&self.memos).take());
    }
}

impl Memo {
    /// What was written of the run that began with the same entry, compared with a later view.
    fn find(&self, run: Run<'_>, view: &View) -> Option<Before> {
        let kept = lock(&self.runs).get(&run.entries[0])?.clone();
        let holds = kept.entries.iter().map(|entry| view.is_as_in(&self.view, *entry));
        Some(Before {
            holds: holds.collect(),
            kept,
        })
    }
}

impl Before {
    fn is_all_of(&self, run: Run<'_>) -> bool {
        *self.kept.entries == *run.entries && self.kept.goes_on == run.goes_on && !self.holds.contains(&false)
    }

    /// The text of an entry that is as it was, and has a separator as it had.
    fn text_of(&self, entry: Entry, goes_on: bool) -> Option<&[u8]> {
        let kept = &self.kept;
        let index = kept.entries.iter().position(|known| *known == entry)?;
        let begin = index.checked_sub(1).map_or(0, |former| kept.ends[former]);
        let fits = self.holds[index] && goes_on == (kept.goes_on || index > 0);
        fits.then(|| &kept.text[begin..kept.ends[index]])
    }
}

/// Nothing panics while it holds these locks.
pub(super) fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use proffer_master_core::view::List;
    use proffer_master_core::{Config, ConnectionId, Effect, Effects, Input, Master, Timestamp};
    use proffer_proto::resources::Resources;
    use proffer_proto::{link, v1};

    use super::*;
    use crate::view::outline::{Outline, Piece, Write};

    const AGENTS: usize = 40;

    /// A leader whose list of agents is polled.
    struct Polled {
        master: Master,
        /// Counts steps, connections and entries of the log.
        count: u64,
        poll: Arc<Poll>,
    }

    impl Polled {
        /// The next answer is the first that keeps its text.
        fn new() -> Self {
            let mut polled = Polled {
                master: Master::new(Config::default()),
                count: 0,
                poll: Arc::default(),
            };
            let incarnation = "m1".to_owned();
            polled.step(Input::BecameLeader { incarnation });
            (0..AGENTS).for_each(|_| polled.add_agent());
            (1..IN_A_ROW).for_each(|_| assert!(polled.begin().is_none()));
            polled
        }

        fn step(&mut self, input: Input) {
            let (mut inputs, mut effects) = (VecDeque::from([input]), Effects::new());
            while let Some(input) = inputs.pop_front() {
                self.count += 1;
                self.master.step(Timestamp(self.count), input, &mut effects);
                for effect in effects.drain() {
                    if let Effect::Propose { id, change } = effect {
                        self.count += 1;
                        inputs.push_back(Input::Committed {
                            index: self.count,
                            proposal: Some(id),
                            change: *change,
                        });
                    }
                }
            }
        }

        fn add_agent(&mut self) {
            let agent = v1::AgentInfo {
                hostname: format!("host-{}", self.count),
                resources: Resources::parse("cpus:1;mem:64").unwrap().to_wire(),
                ..v1::AgentInfo::default()
            };
            self.step(Input::AgentRegister {
                connection: ConnectionId(self.count),
                register: Box::new(link::Register {
                    protocol: 1,
                    agent,
                    ..link::Register::default()
                }),
                address: "127.0.0.1:1".to_owned(),
                credential: None,
            });
        }

        fn begin(&self) -> Option<Reuse> {
            self.poll.begin(&Arc::new(self.master.view().unwrap()))
        }

        fn kept(&self) -> bool {
            lock(&self.poll.0).latest.is_some()
        }
    }

    /// Writes an answer to its end, and says how many entries were written anew.
    fn finish(reuse: &Reuse) -> usize {
        let anew = Arc::new(AtomicUsize::new(0));
        let counted = anew.clone();
        let write: Write = Arc::new(move |view, entries, out| {
            counted.fetch_add(entries.len(), Ordering::Relaxed);
            out.extend(view.write_all(entries).0);
        });
        let (entries, mut outline) = (reuse.view.entries(List::Agents), Outline::default());
        outline.list(&entries, "", &write);
        let [Piece::Entries(all)] = &outline.into_pieces()[..] else {
            panic!("so few agents are one piece");
        };
        assert_eq!(reuse.write(all).unwrap().concat(), reuse.view.write_all(&entries).0);
        reuse.finish();
        anew.load(Ordering::Relaxed)
    }

    #[test]
    fn only_what_has_changed_is_written_anew() {
        let mut polled = Polled::new();
        let first = polled.begin().unwrap();
        assert!(polled.begin().is_none(), "the first text is kept once");
        assert_eq!(finish(&first), AGENTS);
        assert_eq!(finish(&polled.begin().unwrap()), 0);
        polled.add_agent();
        assert_eq!(finish(&polled.begin().unwrap()), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn text_is_forgotten_within_four_seconds_of_the_last_question() {
        let polled = Polled::new();
        let ask = async {
            tokio::time::advance(Duration::from_millis(1)).await;
            finish(&polled.begin().unwrap());
            assert!(polled.kept());
            Instant::now()
        };
        let ((), asked) = tokio::join!(polled.poll.over(), ask);
        assert!(!polled.kept() && asked.elapsed() <= Duration::from_secs(4));
    }

    #[tokio::test(start_paused = true)]
    async fn text_is_forgotten_where_no_poller_reads_to_the_end() {
        let polled = Polled::new();
        finish(&polled.begin().unwrap());
        let ask = async {
            for _ in 0..(STALE + 2 * PAUSE).as_secs() {
                polled.begin().iter().for_each(Reuse::give_up);
                tokio::time::advance(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            () = polled.poll.over() => panic!("it is still asked"),
            () = ask => assert!(!polled.kept()),
        }
    }
}
