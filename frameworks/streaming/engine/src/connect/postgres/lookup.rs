//! The PostgreSQL backend of lookup tables: one query for a batch of keys, on one connection.
//!
//! The keys are sent as one array parameter for each key column. The query returns the position of each matching key,
//! so the client never compares keys itself. That matters for types with their own equality, such as `citext`.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio_postgres::{Client, Row};

use super::catalog::Table;
use super::connection::{Database, TableName, classify, quote};
use super::decode::{ColumnDecoder, Conversion};
use super::encode::{ArrayParameter, array_type, wire_type};
use super::text;
use crate::batch::{ROWS_MAX, RecordBatch, row_text};
use crate::connect::lookup::{Backend, BackendConfig, Limits, LookupColumns, LookupResult};
use crate::connect::network::parse_timeout;
use crate::connect::retry::Failure;
use crate::connect::{ConnectError, OptionError, Options, probe};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;
use crate::format::BATCH_BYTES_MAX;
use crate::read_result::DecodeError;

/// The size limit of a row. A larger row is rejected as a dead letter.
const ROW_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(in crate::connect) struct LookupConfig {
    database: Database,
    table: TableName,
    timeout: Duration,
    conversion: Conversion,
    columns: LookupColumns,
}

impl LookupConfig {
    pub(in crate::connect) fn parse(columns: &LookupColumns, options: &mut Options) -> Result<Self, OptionError> {
        crate::format::check_types(columns.values.wanted())?;
        Ok(LookupConfig {
            database: Database::parse(options)?,
            table: TableName::parse(options)?,
            timeout: parse_timeout(options)?,
            conversion: Conversion::parse(options)?.unwrap_or(Conversion::Exact),
            columns: columns.clone(),
        })
    }

    fn error_context(&self) -> String {
        format!("failed to look up rows of {} in {}", self.table, self.database)
    }

    async fn with_timeout<T>(&self, request: impl Future<Output = T>) -> Result<T, ConnectError> {
        tokio::time::timeout(self.timeout, request).await.map_err(|_| {
            let cause = format!("the request timed out after {} ms", self.timeout.as_millis());
            ConnectError::retriable(self.error_context(), cause)
        })
    }

    /// Builds the query. A request has at most `ROWS_MAX` keys, so LIMIT is reached only if a key matches several rows.
    fn query(&self, table: &Table) -> Result<String, ConnectError> {
        let mut outputs = vec!["k.n".to_owned()];
        for field in self.columns.values.wanted().fields() {
            let column = quote(&table.column(field.name())?.name);
            outputs.push(text::output(&format!("t.{column}")));
        }
        let (mut parameters, mut aliases, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
        for (number, field) in (1..).zip(self.columns.keys.fields()) {
            let column = table.column(field.name())?;
            let wire = wire_type(field.data_type()).expect("keys are scalars");
            parameters.push(format!("${number}"));
            aliases.push(format!("k{number}"));
            let key = column.key(&format!("k.k{number}"), &wire);
            conditions.push(format!("t.{} = {key}", column.operand()));
        }
        Ok(format!(
            "SELECT {} FROM unnest({}) WITH ORDINALITY AS k({}, n) JOIN {} AS t ON {} LIMIT {}",
            outputs.join(", "),
            parameters.join(", "),
            aliases.join(", "),
            table.name,
            conditions.join(" AND "),
            ROWS_MAX + 1,
        ))
    }
}

impl BackendConfig for LookupConfig {
    fn limits(&self) -> Limits {
        Limits {
            keys_per_request: ROWS_MAX,
            concurrency: 1,
        }
    }

    fn open(self: Box<Self>) -> Result<Arc<dyn Backend>, ConnectError> {
        self.database.password()?;
        Ok(Arc::new(PostgresBackend {
            config: *self,
            session: Mutex::new(None),
        }))
    }

    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        probe::block_on(async { Query::new(&self.database.client().await?, &self).await.map(drop) })
    }
}

struct PostgresBackend {
    config: LookupConfig,
    /// The connection and its query. Both are dropped after a failure, and the query after a rejected row, so that the
    /// next request reads the table's definition again.
    session: Mutex<Option<(Client, Option<Query>)>>,
}

impl Backend for PostgresBackend {
    fn fetch<'a>(&'a self, keys: &'a RecordBatch) -> BoxFuture<'a, Result<LookupResult, Failure>> {
        let config = &self.config;
        Box::pin(async move {
            let mut idle = self.session.lock().await;
            let (client, query) = match idle.take().filter(|(client, _)| !client.is_closed()) {
                Some(session) => session,
                None => (config.with_timeout(config.database.client()).await??, None),
            };
            let mut query = match query {
                Some(query) => query,
                None => config.with_timeout(Query::new(&client, config)).await??,
            };
            let found = query.fetch(&client, config, keys).await?;
            *idle = Some((client, found.rejected.is_empty().then_some(query)));
            Ok(found)
        })
    }
}

/// The SQL for the table's current definition, and the decoders of its results.
struct Query {
    sql: String,
    decoders: Vec<ColumnDecoder>,
    builder: BatchBuilder,
}

impl Query {
    async fn new(client: &Client, config: &LookupConfig) -> Result<Query, ConnectError> {
        let table = Table::read(client, &config.database, &config.table).await?;
        let values = config.columns.values.wanted();
        let decoders = values.fields().iter().map(|field| {
            let decoder = ColumnDecoder::new(table.column(field.name())?, field, config.conversion);
            decoder.map_err(|reason| ConnectError::permanent(config.error_context(), reason))
        });
        Ok(Query {
            sql: config.query(&table)?,
            decoders: decoders.collect::<Result<_, _>>()?,
            builder: BatchBuilder::new(values, &Patterns::default()).expect("the types were validated"),
        })
    }

    /// One invalid key, such as a malformed UUID, fails a whole query. Bisection finds it, and it becomes a dead letter.
    async fn fetch(
        &mut self,
        client: &Client,
        config: &LookupConfig,
        keys: &RecordBatch,
    ) -> Result<LookupResult, ConnectError> {
        let mut found = LookupResult::default();
        let all = 0..keys.num_rows();
        let mut ranges = vec![all];
        while let Some(range) = ranges.pop() {
            let request = text::in_transaction(client, config.timeout, self.run(client, keys, range.clone()));
            let error = match config.with_timeout(request).await? {
                Ok(part) => {
                    found.batches.extend(part.batches);
                    found.positions.extend(part.positions);
                    found.rejected.extend(part.rejected);
                    continue;
                }
                Err(error) => error,
            };
            // Discard the rows that arrived before the error.
            self.builder.take();
            // SQLSTATE class 22 is "data exception".
            match error
                .as_db_error()
                .filter(|error| error.code().code().starts_with("22"))
            {
                None => return Err(classify(config.error_context(), error)),
                Some(error) if range.len() == 1 => {
                    let reason = DecodeError::new("the database rejected the key");
                    found.reject(keys, range.start, &reason, error.message().as_bytes());
                }
                Some(_) => {
                    let middle = range.start + range.len() / 2;
                    ranges.extend([range.start..middle, middle..range.end]);
                }
            }
        }
        check_unique(keys, &found).map_err(|reason| ConnectError::permanent(config.error_context(), reason))?;
        Ok(found)
    }

    async fn run(
        &mut self,
        client: &Client,
        keys: &RecordBatch,
        range: Range<usize>,
    ) -> Result<LookupResult, tokio_postgres::Error> {
        let part = keys.slice(range.start, range.len());
        let parameters = part.columns().iter().map(|column| {
            let wire = array_type(column.data_type()).expect("keys are scalars");
            (ArrayParameter(column), wire)
        });
        let parameters: Vec<_> = parameters.collect();
        let mut rows = pin!(client.query_typed_raw(&self.sql, parameters).await?);
        let (mut found, mut bytes) = (LookupResult::default(), 0);
        while let Some(row) = rows.try_next().await? {
            let position = range.start + row.try_get::<_, i64>(0)? as usize - 1;
            match self.append(&row) {
                Ok(()) => found.positions.push(position),
                Err(error) => {
                    self.builder.roll_back();
                    found.reject(keys, position, &error, b"");
                }
            }
            bytes += row.raw_size_bytes();
            if bytes >= BATCH_BYTES_MAX {
                found.batches.push(self.builder.take());
                bytes = 0;
            }
        }
        found.batches.push(self.builder.take());
        Ok(found)
    }

    fn append(&mut self, row: &Row) -> Result<(), DecodeError> {
        let mut bytes = 0;
        for (column, decoder) in self.decoders.iter_mut().enumerate() {
            let value = row.get::<_, Option<&str>>(column + 1).map(str::as_bytes);
            bytes += decoder.size(value);
            if bytes > ROW_BYTES_MAX {
                return Err(DecodeError::too_long(ROW_BYTES_MAX));
            }
            decoder.append(&mut self.builder, column, value)?;
        }
        self.builder.end()
    }
}

fn check_unique(keys: &RecordBatch, found: &LookupResult) -> Result<(), String> {
    let mut has_row = vec![false; keys.num_rows()];
    let mut positions = found
        .positions
        .iter()
        .chain(found.rejected.iter().map(|(position, _)| position));
    match positions.find(|position| std::mem::replace(&mut has_row[**position], true)) {
        None => Ok(()),
        Some(position) => Err(format!(
            "the primary key is not unique: {} has more than one row",
            row_text(keys, 0..keys.num_columns(), *position)
        )),
    }
}
