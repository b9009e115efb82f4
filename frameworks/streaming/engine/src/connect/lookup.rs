//! Lookup tables: tables of external systems that a join queries by key. This module has their options, and the
//! interface to the backends, PostgreSQL and HTTP.

mod client;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

pub(crate) use self::client::{LookupClient, Response};
use super::retry::Failure;
use super::{ConnectError, OptionError, Options, Rejected, Waker, http};
use crate::batch::{ROWS_MAX, RecordBatch, SchemaRef, row_text};
use crate::format::Columns;
use crate::options::table;
use crate::read_result::DecodeError;

/// The validated options of a lookup table, for one join.
#[derive(Debug)]
pub(crate) struct LookupConfig {
    pub(crate) columns: LookupColumns,
    pub(crate) cache_ttl: Duration,
    pub(crate) cache_rows: usize,
    backend: Box<dyn BackendConfig>,
}

#[derive(Debug, Clone)]
pub(crate) struct LookupColumns {
    /// The primary key.
    pub(crate) keys: SchemaRef,
    /// The other columns. The join reads only those in [`Columns::wanted`].
    pub(crate) values: Columns,
}

impl LookupColumns {
    /// `key` and `used` are indexes into `declared`.
    pub(crate) fn new(declared: &SchemaRef, key: &[usize], used: &[usize]) -> LookupColumns {
        let project = |columns: &[usize]| Arc::clone(Columns::new(declared, columns).wanted());
        let values: Vec<usize> = (0..declared.fields().len())
            .filter(|column| !key.contains(column))
            .collect();
        let used = used.iter().filter_map(|column| values.binary_search(column).ok());
        LookupColumns {
            keys: project(key),
            values: Columns::new(&project(&values), &used.collect::<Vec<_>>()),
        }
    }
}

impl LookupConfig {
    /// Validates the options, without I/O.
    pub(crate) fn parse(columns: LookupColumns, options: &BTreeMap<String, String>) -> Result<Self, OptionError> {
        let mut options = Options::new(options.clone());
        options.optional::<bool>(table::lookup::LOOKUP)?;
        let backend: Box<dyn BackendConfig> = match options.text(table::all::CONNECTOR.name).as_deref() {
            Some("http") => Box::new(http::LookupConfig::parse(&columns, &mut options)?),
            #[cfg(feature = "postgres")]
            Some("postgres") => Box::new(super::postgres::lookup::LookupConfig::parse(&columns, &mut options)?),
            #[cfg(not(feature = "postgres"))]
            Some("postgres") => {
                let expected = "http, because this build lacks the cargo feature `postgres`";
                return Err(OptionError::new("connector", expected));
            }
            _ => return Err(OptionError::new("connector", "http or postgres for a lookup table")),
        };
        let cache_ttl_ms = options.value(table::lookup::CACHE_TTL_MS)?;
        let cache_rows = options.value(table::lookup::CACHE_ROWS)?;
        options.finish()?;
        Ok(LookupConfig {
            columns,
            cache_ttl: Duration::from_millis(cache_ttl_ms),
            cache_rows,
            backend,
        })
    }

    /// The number of waiting rows that keeps the backend busy. Beyond it, the join applies backpressure.
    pub(crate) fn pending_rows_max(&self) -> usize {
        let limits = self.backend.limits();
        (4 * limits.concurrency * limits.keys_per_request).max(ROWS_MAX / 4)
    }

    pub(crate) fn probe(self) -> Result<(), ConnectError> {
        self.backend.probe()
    }

    /// Starts the client. `waker` is called for each response and each failure.
    pub(crate) fn open(self, waker: Waker) -> Result<LookupClient, ConnectError> {
        let limits = self.backend.limits();
        LookupClient::start(self.backend.open()?, limits, waker)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// The maximum number of keys in a request.
    pub(super) keys_per_request: usize,
    /// The maximum number of requests in flight.
    pub(super) concurrency: usize,
}

pub(super) trait BackendConfig: fmt::Debug {
    fn limits(&self) -> Limits;

    /// Creates the backend, without network I/O.
    fn open(self: Box<Self>) -> Result<Arc<dyn Backend>, ConnectError>;

    /// Runs the table's [probe](super::probe).
    fn probe(self: Box<Self>) -> Result<(), ConnectError>;
}

pub(super) trait Backend: Send + Sync {
    /// Makes one attempt to read the rows of some keys, which contain no NULL.
    fn fetch<'a>(&'a self, keys: &'a RecordBatch) -> BoxFuture<'a, Result<LookupResult, Failure>>;
}

/// The result of a request. A *position* is the index of a key in the request. A key that is not listed has no row.
#[derive(Debug, Default)]
pub(crate) struct LookupResult {
    /// The wanted columns of the rows.
    pub(crate) batches: Vec<RecordBatch>,
    /// The position of each row.
    pub(crate) positions: Vec<usize>,
    /// The dead letters, by position.
    pub(crate) rejected: Vec<(usize, Rejected)>,
}

impl LookupResult {
    /// Adds a dead letter, whose location is the key.
    pub(super) fn reject(&mut self, keys: &RecordBatch, position: usize, error: &DecodeError, record: &[u8]) {
        let key = row_text(keys, 0..keys.num_columns(), position);
        self.rejected.push((position, Rejected::new(error, key, record)));
    }
}
