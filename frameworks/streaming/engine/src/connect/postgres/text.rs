//! Queries that return values in PostgreSQL's text format, which every type has.
//!
//! All settings last for one transaction, and no statement has a name, so the queries work behind a connection pooler.
//! For the same reason, no typed query may return a user-defined type: the client would look it up with a named
//! statement.

use std::error::Error;
use std::future::ready;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::{Stream, TryStreamExt as _};
use tokio_postgres::types::{IsNull, Kind, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use super::catalog::{Table, TableColumn};
use crate::connect::ConnectError;

const MONEY_SETTING: (&str, &str) = ("lc_monetary", "C");

/// The settings on which the text of a value, or its meaning, depends.
pub(super) const SETTINGS: [(&str, &str); 8] = [
    ("TimeZone", "UTC"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("array_nulls", "on"),
    ("xmloption", "content"),
    MONEY_SETTING,
];

/// A scan can take long. With `row_security` off, a policy causes an error instead of silently hiding rows.
const SCAN_SETTINGS: [(&str, &str); 2] = [("statement_timeout", "0"), ("row_security", "off")];

fn set_local<'a>(settings: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let statement = |(name, value)| format!("SET LOCAL {name} = '{value}';");
    settings.into_iter().map(statement).collect()
}

/// Runs a query without parameters, in the client's open transaction or else in its own.
pub(super) async fn scan(
    client: &Client,
    query: &str,
) -> Result<impl Stream<Item = Result<SimpleQueryRow, tokio_postgres::Error>> + use<>, tokio_postgres::Error> {
    let settings = set_local(SETTINGS.into_iter().chain(SCAN_SETTINGS));
    let messages = client.simple_query_raw(&format!("{settings} {query}")).await?;
    Ok(messages.try_filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => ready(Ok(Some(row))),
        _ => ready(Ok(None)),
    }))
}

/// The values of a row. `None` is NULL.
pub(super) fn values(row: &SimpleQueryRow) -> Vec<Option<&[u8]>> {
    (0..row.len()).map(|index| row.get(index).map(str::as_bytes)).collect()
}

/// SQL for the text of a value, for queries with parameters, whose results are binary. A cast to `text` would differ
/// from the type's output for some types, and IS NULL is true for a composite value whose fields are NULL.
pub(super) fn output(expression: &str) -> String {
    format!("CASE WHEN pg_catalog.num_nulls({expression}) = 0 THEN pg_catalog.concat({expression}) END")
}

/// Runs one query in a transaction with [`SETTINGS`], in one round trip. `query` must send its request when it is first
/// polled. The server cancels it after `timeout`.
pub(super) async fn in_transaction<T>(
    client: &Client,
    timeout: Duration,
    query: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, tokio_postgres::Error> {
    let timeout_ms = timeout.as_millis().to_string();
    let settings = SETTINGS.into_iter().chain([("statement_timeout", timeout_ms.as_str())]);
    let begin = format!("BEGIN; {}", set_local(settings));
    // The requests are sent in this order. After an error, COMMIT rolls the transaction back.
    let (begun, result, committed) =
        futures_util::future::join3(client.batch_execute(&begin), query, client.batch_execute("COMMIT")).await;
    begun.and(result).and_then(|result| committed.map(|()| result))
}

/// Converts a key from the binary format, in which release 0.1.2 stored the progress of a load.
pub(super) async fn from_binary(
    client: &Client,
    key: &[Vec<u8>],
    columns: impl Iterator<Item = &TableColumn>,
) -> Result<Vec<String>, tokio_postgres::Error> {
    let mut texts = Vec::new();
    for (value, column) in key.iter().zip(columns) {
        let source = Type::new(column.type_name.clone(), column.type_oid, Kind::Simple, String::new());
        let parameters = [(&BinaryValue(value) as &(dyn ToSql + Sync), source)];
        let query = client.query_typed_one("SELECT pg_catalog.concat($1)", &parameters);
        texts.push(in_transaction(client, Duration::ZERO, query).await?.get(0));
    }
    Ok(texts)
}

#[derive(Debug)]
struct BinaryValue<'a>(&'a [u8]);

impl ToSql for BinaryValue<'_> {
    fn to_sql(&self, _: &Type, output: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        output.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// The statements that make a transaction parse the text of [`scan`]. `columns` has the name of each column that it
/// writes, and the OID of the type in which its values are sent.
///
/// `lc_monetary` also scales the numbers that are converted to `money`, so it is set only if text needs it.
pub(super) fn write_settings(table: &Table, columns: &[(String, u32)]) -> Result<String, ConnectError> {
    let (mut text, mut number) = (None, None);
    for (name, wire) in columns {
        match table.column(name)?.may_hold_money {
            true if [Type::TEXT.oid(), Type::TEXT_ARRAY.oid()].contains(wire) => text = Some(name),
            true => number = Some(name),
            false => {}
        }
    }
    if let (Some(text), Some(number)) = (text, number) {
        return Err(ConnectError::permanent_msg(format!(
            "column {text} of table {} is written as text with lc_monetary = 'C', so column {number} cannot be written \
             as a number; cast it to VARCHAR",
            table.name
        )));
    }
    let is_needed = |setting: &(&str, &str)| *setting != MONEY_SETTING || text.is_some();
    Ok(set_local(SETTINGS.into_iter().filter(is_needed)))
}
