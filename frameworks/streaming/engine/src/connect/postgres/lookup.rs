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
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row, Statement};

use super::catalog::Table;
use super::connection::{Database, TableName, classify, quote};
use super::decode::ColumnDecoder;
use super::encode::{ArrayParameter, array_type, wire_type};
use super::raw::RawValue;
use crate::batch::{ROWS_MAX, RecordBatch, row_text};
use crate::connect::lookup::{Backend, BackendConfig, Limits, LookupColumns, LookupResult};
use crate::connect::network::parse_timeout;
use crate::connect::retry::Failure;
use crate::connect::{ConnectError, OptionError, Options};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;
use crate::format::BATCH_BYTES_MAX;
use crate::read_result::DecodeError;

/// The size limit of a row. A larger row is rejected as a dead letter.
const ROW_BYTES_MAX: usize = 1 << 20;
/// TIMESTAMP keys are sent as `timestamptz`, and compared with `timestamp` columns in the session's time zone, so
/// that zone must be UTC. `statement_timeout` makes the server cancel a query on which the client has timed out.
const SETTINGS: &str = "
    SELECT pg_catalog.set_config('TimeZone', 'UTC', false), pg_catalog.set_config('statement_timeout', $1, false)";

#[derive(Debug)]
pub(in crate::connect) struct LookupConfig {
    database: Database,
    table: TableName,
    timeout: Duration,
    columns: LookupColumns,
}

impl LookupConfig {
    pub(in crate::connect) fn parse(columns: &LookupColumns, options: &mut Options) -> Result<Self, OptionError> {
        crate::format::check_types(columns.values.wanted())?;
        Ok(LookupConfig {
            database: Database::parse(options)?,
            table: TableName::parse(options)?,
            timeout: parse_timeout(options)?,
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
            outputs.push(format!("t.{}", quote(&table.column(field.name())?.name)));
        }
        let (mut parameters, mut aliases, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
        for (number, field) in (1..).zip(self.columns.keys.fields()) {
            let column = table.column(field.name())?;
            let wire = wire_type(field.data_type()).expect("keys are scalars");
            let key = column.cast(&format!("k.k{number}"), &wire);
            parameters.push(format!("${number}"));
            aliases.push(format!("k{number}"));
            conditions.push(format!("t.{} = {key}", quote(&column.name)));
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
}

struct PostgresBackend {
    config: LookupConfig,
    /// Dropped after a failure, so that a retry reconnects and reads the table's definition again.
    session: Mutex<Option<Session>>,
}

impl Backend for PostgresBackend {
    fn fetch<'a>(&'a self, keys: &'a RecordBatch) -> BoxFuture<'a, Result<LookupResult, Failure>> {
        let config = &self.config;
        Box::pin(async move {
            let mut idle = self.session.lock().await;
            let mut session = match idle.take().filter(|session| !session.client.is_closed()) {
                Some(session) => session,
                None => config.with_timeout(Session::open(config)).await??,
            };
            let found = session.fetch(config, keys).await?;
            *idle = Some(session);
            Ok(found)
        })
    }
}

struct Session {
    client: Client,
    statement: Statement,
    decoders: Vec<ColumnDecoder>,
    builder: BatchBuilder,
}

impl Session {
    async fn open(config: &LookupConfig) -> Result<Session, ConnectError> {
        let failed = |error| classify(config.error_context(), error);
        let client = config.database.client().await?;
        let timeout_ms = config.timeout.as_millis().to_string();
        client
            .query_typed(SETTINGS, &[(&timeout_ms, Type::TEXT)])
            .await
            .map_err(failed)?;
        let query = config.query(&Table::read(&client, &config.database, &config.table).await?)?;
        let keys = config.columns.keys.fields().iter();
        let types: Vec<Type> = keys.filter_map(|field| array_type(field.data_type())).collect();
        let statement = client.prepare_typed(&query, &types).await.map_err(failed)?;
        let values = config.columns.values.wanted();
        let columns = statement.columns()[1..].iter().zip(values.fields());
        let decoders = columns.map(|(column, field)| ColumnDecoder::new(column.type_(), field));
        let decoders = decoders.collect::<Result<_, _>>();
        Ok(Session {
            decoders: decoders.map_err(|reason| ConnectError::permanent(config.error_context(), reason))?,
            builder: BatchBuilder::new(values, &Patterns::default()).expect("the types were validated"),
            client,
            statement,
        })
    }

    /// One invalid key, such as a malformed UUID, fails a whole query. Bisection finds it, and it becomes a dead letter.
    async fn fetch(&mut self, config: &LookupConfig, keys: &RecordBatch) -> Result<LookupResult, ConnectError> {
        let mut found = LookupResult::default();
        let all = 0..keys.num_rows();
        let mut ranges = vec![all];
        while let Some(range) = ranges.pop() {
            let error = match config.with_timeout(self.query(keys, range.clone())).await? {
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

    async fn query(&mut self, keys: &RecordBatch, range: Range<usize>) -> Result<LookupResult, tokio_postgres::Error> {
        let part = keys.slice(range.start, range.len());
        let parameters: Vec<_> = part.columns().iter().map(|column| ArrayParameter(column)).collect();
        let mut rows = pin!(self.client.query_raw(&self.statement, parameters).await?);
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
        if row.raw_size_bytes() > ROW_BYTES_MAX {
            return Err(DecodeError::too_long(ROW_BYTES_MAX));
        }
        for (column, decoder) in self.decoders.iter_mut().enumerate() {
            let value: Option<RawValue<'_>> = row.get(column + 1);
            decoder.append(&mut self.builder, column, value.map(|RawValue(bytes)| bytes))?;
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
