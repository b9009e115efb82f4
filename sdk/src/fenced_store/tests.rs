use super::*;
use crate::leadership::{Candidate, Leader};
use crate::testing::FakeMaster;

const LAYOUT: Layout = Layout::claiming(&["job/"]).unclaimed(&["spec/"]);

/// Takes over at once, because every candidate has the same control address.
async fn take_over(master: &FakeMaster, cache: &WriteCache) -> FencedStore {
    let candidate = Candidate::new(master.masters(), "x", Leader::new(([127, 0, 0, 1], 9).into()));
    let fence = candidate.lead(|_| {}).await.unwrap().fence();
    let state = State::of(master.masters(), "x");
    FencedStore::open(state, fence, cache.clone(), LAYOUT).await.unwrap().0
}

async fn contents(store: &FencedStore) -> Vec<String> {
    let entries = store.state.list("").await.unwrap().into_iter();
    let entries = entries.filter(|entry| entry.key != crate::leadership::LEADER);
    entries
        .map(|entry| format!("{}={}", entry.key, String::from_utf8_lossy(&entry.value)))
        .collect()
}

#[tokio::test]
async fn a_replaced_scheduler_changes_no_key() {
    let master = FakeMaster::start().await;
    // Writing the stored value again looks like a lost response that the successor's claim has followed.
    for key in ["job/a", "job/new", "spec/a", "spec/new", "shared"] {
        for value in [Some("1"), Some("2"), None] {
            let old = take_over(&master, &WriteCache::default()).await;
            for key in ["job/a", "spec/a", "shared"] {
                old.put(key, "1").await.unwrap();
            }
            let new = take_over(&master, &WriteCache::default()).await;
            let written = old.write(&[(key.to_owned(), value.map(Bytes::from))]).await;
            assert!(matches!(written, Err(StoreError::Replaced)), "{key} {value:?}");
            assert!(old.put("job/a", "3").await.is_err() && old.repair().await.is_err());
            assert!(old.compare_and_set_shared("other", 0, "3").await.is_err());
            assert_eq!(contents(&new).await, ["job/a=1", "shared=1", "spec/a=1"]);
            new.put("job/a", "1").await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_lost_response_does_not_end_the_term() {
    let master = FakeMaster::start().await;
    let store = take_over(&master, &WriteCache::default()).await;
    for value in [Some("1"), Some("2"), None, Some("3")] {
        master.lose_state_answer();
        let change = ("job/a".to_owned(), value.map(Bytes::from));
        store.write(&[change]).await.unwrap();
    }
    // A write that timed out was applied later.
    store.in_doubt.lock().insert("job/a".to_owned());
    store.state.put("job/a", "4").await.unwrap();
    store.put("job/a", "5").await.unwrap();
    assert_eq!(contents(&store).await, ["job/a=5"]);
}

#[tokio::test]
async fn a_restore_is_repaired_unless_another_scheduler_has_continued() {
    let (master, backup) = (FakeMaster::start().await, FakeMaster::start().await);
    let cache = WriteCache::default();
    for (master, cache) in [(&backup, &WriteCache::default()), (&master, &cache)] {
        let store = take_over(master, cache).await;
        for key in ["job/changed", "job/deleted", "spec/deleted-long-ago"] {
            store.put(key, "1").await.unwrap();
        }
    }
    let store = take_over(&master, &cache).await;
    store.delete("job/deleted").await.unwrap();
    store.delete("spec/deleted-long-ago").await.unwrap();
    cache.forget("spec/deleted-long-ago");
    for key in ["job/changed", "job/new", "spec/new"] {
        store.put(key, "2").await.unwrap();
    }
    let store = take_over(&backup, &cache).await;
    assert_eq!(contents(&store).await, ["job/changed=2", "job/new=2", "spec/new=2"]);

    let other = take_over(&backup, &WriteCache::default()).await;
    other.delete("job/new").await.unwrap();
    let store = take_over(&backup, &cache).await;
    assert_eq!(contents(&store).await, ["job/changed=2", "spec/new=2"]);
}
