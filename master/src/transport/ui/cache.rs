//! A cache for data that is too expensive to fetch for every live update, such as the answers of all agents.

use std::collections::HashMap;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

/// An older value is still returned, but is refreshed in the background. So a slow agent delays no open page.
const REFRESH_AGE: Duration = Duration::from_secs(5);
/// An older value is dropped.
const AGE_MAX: Duration = Duration::from_secs(8);

/// The start of the latest fetch, and the latest value.
type Entry<V> = (Instant, watch::Sender<Option<V>>);

#[derive(Debug)]
pub(super) struct Cache<V>(Mutex<HashMap<String, Entry<V>>>);

impl<V> Default for Cache<V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Returns the value of a key. Concurrent callers share one `fetch`. Returns `None` if that has panicked.
    pub(super) async fn get(&self, key: String, fetch: impl Future<Output = V> + Send + 'static) -> Option<V> {
        let mut entries = self.0.lock().await;
        entries.retain(|_, (started, _)| started.elapsed() < AGE_MAX);
        let is_fresh = entries
            .get(&key)
            .is_some_and(|(started, _)| started.elapsed() < REFRESH_AGE);
        let (started, sender) = entries
            .entry(key)
            .or_insert_with(|| (Instant::now(), watch::Sender::new(None)));
        let mut receiver = sender.subscribe();
        if !is_fresh {
            *started = Instant::now();
            let sender = sender.clone();
            tokio::spawn(async move { drop(sender.send_replace(Some(fetch.await))) });
        }
        drop(entries);
        let value = receiver.wait_for(Option::is_some).await;
        value.ok()?.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_refresh_delays_no_caller_and_old_values_expire() {
        let (cache, key) = (Cache::default(), String::new);
        assert_eq!(cache.get(key(), ready(1)).await, Some(1));
        assert_eq!(cache.get(key(), ready(2)).await, Some(1));
        assert_eq!(cache.get("other".to_owned(), ready(3)).await, Some(3));
        tokio::time::advance(REFRESH_AGE).await;
        assert_eq!(cache.get(key(), pending()).await, Some(1));
        tokio::time::advance(AGE_MAX).await;
        assert_eq!(cache.get(key(), ready(4)).await, Some(4));
    }
}
