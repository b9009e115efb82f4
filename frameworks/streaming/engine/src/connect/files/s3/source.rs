//! The S3 source. Each object that matches the `path` is a *split*: a unit of input, which one worker reads once from
//! start to end. Every worker lists the objects itself, and reads only the splits that are assigned to it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::super::decoder::FileDecoder;
use super::client::{ClientConfig, parse_path};
use super::listing::{KeyFilter, Lister, Listing, OBJECTS_MAX};
use super::object::ObjectId;
use super::split::{ObjectSplit, ReaderContext};
use super::task::background;
use crate::connect::{
    ConnectError, Discovered, OptionError, Options, Source, SourceContext, SourceFactory, Split, probe,
};
use crate::options::table;

/// The number of objects that one worker reads at a time.
const READERS_MAX: usize = 4;

#[derive(Debug)]
pub(in crate::connect) struct SourceConfig {
    path: String,
    bucket: String,
    filter: KeyFilter,
    client: ClientConfig,
    decoder: FileDecoder,
    bounded: bool,
    list_interval: Duration,
}

impl SourceConfig {
    pub(in super::super) fn parse(
        path: String,
        decoder: FileDecoder,
        options: &mut Options,
    ) -> Result<SourceConfig, OptionError> {
        let (bucket, key) = parse_path(&path)?;
        Ok(SourceConfig {
            path,
            bucket,
            filter: KeyFilter::parse(key.as_ref())?,
            client: ClientConfig::parse(options)?,
            decoder,
            bounded: options.value(table::file_source::BOUNDED)?,
            list_interval: Duration::from_millis(options.value(table::s3::LIST_INTERVAL_MS)?),
        })
    }
}

impl SourceFactory for SourceConfig {
    fn open(mut self: Box<Self>, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        self.decoder.load_schema()?;
        let lister = Arc::new(Lister {
            client: self.client.client(&self.bucket)?,
            bucket: self.bucket,
            filter: self.filter,
            retrier: Default::default(),
            latest: Default::default(),
            refresh: Default::default(),
        });
        let background = Arc::new(background()?);
        let listing = Arc::clone(&lister).run(self.list_interval, self.bounded);
        Ok(Box::new(S3Source {
            listing_task: background.handle().spawn(listing),
            path: self.path,
            client: self.client,
            shared: Arc::new(ReaderContext {
                decoder: self.decoder,
                bounded: self.bounded,
                lister,
                permits: Arc::new(Semaphore::new(READERS_MAX)),
                waker: context.waker.clone(),
                background,
            }),
            restored_splits: Vec::new(),
            has_restored_input: false,
            listed_at: Instant::now(),
            draining_since: None,
            missing: None,
        }))
    }

    fn probe(self: Box<Self>) -> Result<Option<String>, ConnectError> {
        probe::sample(self)
    }
}

#[derive(Debug)]
struct S3Source {
    listing_task: JoinHandle<()>,
    path: String,
    client: ClientConfig,
    shared: Arc<ReaderContext>,
    /// The splits that were unfinished in the restored snapshot. They are read even if they no longer match.
    restored_splits: Vec<String>,
    /// True if the job had found objects before it was restarted.
    has_restored_input: bool,
    /// The start of the listing that the last discovery returned.
    listed_at: Instant,
    draining_since: Option<Instant>,
    missing: Option<String>,
}

impl S3Source {
    /// Returns true if the listing task has ended early. It ends only after a bounded source's first match.
    fn has_lister_panicked(&self) -> bool {
        let is_final = |listing: Arc<Listing>| self.shared.bounded && !listing.splits.is_empty();
        self.listing_task.is_finished() && !self.shared.lister.latest().is_some_and(is_final)
    }

    /// The latest listing, unless it began before the job started to drain.
    fn current_listing(&self) -> Option<Arc<Listing>> {
        let is_current = |listing: &Arc<Listing>| self.draining_since.is_none_or(|since| listing.started_at >= since);
        self.shared.lister.latest().filter(is_current)
    }
}

impl Source for S3Source {
    fn begun(&mut self, splits: &[&str]) {
        self.restored_splits = splits.iter().map(|split| (*split).to_owned()).collect();
    }

    fn read_before(&mut self, positions: &[(&str, &[u8])]) {
        self.has_restored_input = !positions.is_empty();
    }

    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        if self.has_lister_panicked() {
            return Err(ConnectError::fatal(
                format!("failed to list {}", self.path),
                "the request panicked",
            ));
        }
        let lister = &self.shared.lister;
        let listing = match (lister.retrier.failure(), self.current_listing()) {
            (Some(failure), _) => return Err(failure.to_error()),
            (None, listing) => listing.ok_or(ConnectError::Busy)?,
        };
        if listing.splits.len() > OBJECTS_MAX {
            let message = format!("{} matches more than {OBJECTS_MAX} objects", self.path);
            return Err(ConnectError::permanent_msg(message));
        }
        let is_empty = listing.splits.is_empty() && !self.has_restored_input;
        self.missing = is_empty.then(|| format!("no object matches {} yet", self.path));
        if let Some(message) = self.missing.take_if(|_| self.shared.bounded) {
            return Err(ConnectError::retriable_msg(message));
        }
        self.listed_at = listing.started_at;
        let unlisted = self.restored_splits.iter();
        let unlisted = unlisted.filter(|split| !listing.splits.contains(*split));
        Ok(Discovered {
            splits: listing.splits.iter().chain(unlisted).cloned().collect(),
            complete: self.shared.bounded,
        })
    }

    fn prepare_last_look(&mut self) -> bool {
        let lister = &self.shared.lister;
        if self.draining_since.is_none() && !self.shared.bounded {
            self.draining_since = Some(Instant::now());
            lister.refresh.notify_one();
        }
        // `discover` reports a failure.
        self.current_listing().is_some() || lister.retrier.failure().is_some() || self.has_lister_panicked()
    }

    fn missing(&self) -> Option<String> {
        self.missing.clone()
    }

    fn listed_at(&self) -> Option<Instant> {
        Some(self.listed_at)
    }

    fn describe(&self, split: &str) -> String {
        format!(
            "object {}",
            ObjectId::parse(split).map_or(split.to_owned(), |id| id.url())
        )
    }

    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let id = ObjectId::parse(split);
        let id = id.ok_or_else(|| ConnectError::permanent_msg(format!("invalid S3 split name {split:?}")))?;
        // The job's `path` may have changed since the snapshot.
        let client = match id.bucket == self.shared.lister.bucket {
            true => self.shared.lister.client.clone(),
            false => self.client.client(&id.bucket)?,
        };
        Ok(Box::new(ObjectSplit::new(id, client, &self.shared, position)))
    }
}
