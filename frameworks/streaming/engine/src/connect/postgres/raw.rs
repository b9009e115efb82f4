//! Values of any type in PostgreSQL's binary format, as parameters and in results.

use std::error::Error;

use bytes::BytesMut;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

#[derive(Debug)]
pub(super) struct Raw<'a>(pub(super) &'a [u8]);

/// The values of a row. `None` is NULL.
pub(super) fn values(row: &Row) -> Vec<Option<&[u8]>> {
    let value = |index| row.get::<usize, Option<Raw<'_>>>(index).map(|raw| raw.0);
    (0..row.len()).map(value).collect()
}

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &Type, bytes: &'a [u8]) -> Result<Raw<'a>, Box<dyn Error + Sync + Send>> {
        Ok(Raw(bytes))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl ToSql for Raw<'_> {
    fn to_sql(&self, _: &Type, output: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        output.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}
