//! The rate-limited listing of the objects that match the `path` of a source.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::super::glob::{Pattern, is_hidden};
use super::object::ObjectId;
use super::task::Retrier;
use crate::connect::OptionError;

/// The maximum number of objects that a source may match. Each takes memory and state.
pub(super) const OBJECTS_MAX: usize = 1_000_000;
/// The minimum pause after a listing, as a multiple of the time that its successful requests took.
const PAUSE_FACTOR: u32 = 4;

/// The keys that a `path` selects.
#[derive(Debug, Clone)]
pub(super) struct KeyFilter {
    /// The text before the first wildcard.
    prefix: String,
    /// `None` for a path without wildcards, which selects one object or everything below it.
    pattern: Option<Pattern>,
    /// True if only the last component has wildcards, so that deeper keys need not be listed.
    is_flat: bool,
}

impl KeyFilter {
    pub(super) fn parse(key: &str) -> Result<KeyFilter, OptionError> {
        let (prefix, rest) = key.split_at(key.find(['*', '?']).unwrap_or(key.len()));
        let pattern = (!rest.is_empty()).then(|| Pattern::parse(&format!("/{key}")));
        Ok(KeyFilter {
            prefix: prefix.to_owned(),
            is_flat: pattern.is_some() && !rest.contains('/'),
            pattern: pattern
                .transpose()
                .map_err(|expected| OptionError::new("path", expected))?,
        })
    }

    fn matches(&self, key: &str) -> bool {
        if let Some(pattern) = &self.pattern {
            return pattern.matches_key(key);
        }
        key.strip_prefix(&self.prefix).is_some_and(|rest| {
            let is_below = self.prefix.is_empty() || rest.is_empty() || rest.starts_with('/');
            is_below && !rest.split('/').any(is_hidden)
        })
    }
}

/// A complete listing.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) started_at: Instant,
    /// The split name of each object. The listing stops early once it has more than [`OBJECTS_MAX`] objects.
    pub(super) splits: BTreeSet<String>,
}

/// Lists objects in the background.
#[derive(Debug)]
pub(super) struct Lister {
    pub(super) client: AmazonS3,
    pub(super) bucket: String,
    pub(super) filter: KeyFilter,
    pub(super) retrier: Retrier,
    pub(super) latest: Mutex<Option<Arc<Listing>>>,
    /// Ends the pause after a listing.
    pub(super) refresh: Notify,
}

impl Lister {
    pub(super) fn latest(&self) -> Option<Arc<Listing>> {
        self.latest.lock().clone()
    }

    /// Lists repeatedly. A `bounded` source stops at the first listing with a match.
    pub(super) async fn run(self: Arc<Lister>, interval: Duration, bounded: bool) {
        loop {
            let (listing, duration) = self.list().await;
            let is_complete = bounded && !listing.splits.is_empty();
            *self.latest.lock() = Some(Arc::new(listing));
            if is_complete {
                return;
            }
            let pause = interval.max(duration * PAUSE_FACTOR);
            let _ = tokio::time::timeout(pause, self.refresh.notified()).await;
        }
    }

    /// Returns a listing, and the time that its successful requests took.
    async fn list(&self) -> (Listing, Duration) {
        let (started_at, mut duration) = (Instant::now(), Duration::ZERO);
        let action = format!("list s3://{}/{}", self.bucket, self.filter.prefix);
        let mut options = PaginatedListOptions {
            delimiter: self.filter.is_flat.then_some("/".into()),
            ..PaginatedListOptions::default()
        };
        let mut splits = BTreeSet::new();
        loop {
            let request = || async {
                let sent_at = Instant::now();
                let page = self.client.list_paginated(Some(&self.filter.prefix), options.clone());
                Ok((page.await?, sent_at.elapsed()))
            };
            let (page, elapsed) = self.retrier.run(&action, request).await;
            duration += elapsed;
            // Empty objects have no rows, and include the markers of directories.
            let objects = page.result.objects.into_iter();
            for object in objects.filter(|object| object.size > 0 && self.filter.matches(object.location.as_ref())) {
                let id = ObjectId {
                    bucket: self.bucket.clone(),
                    key: object.location,
                    size: object.size,
                    e_tag: object.e_tag.unwrap_or_default(),
                };
                splits.insert(id.split_name());
            }
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() || splits.len() > OBJECTS_MAX {
                return (Listing { started_at, splits }, duration);
            }
        }
    }
}
