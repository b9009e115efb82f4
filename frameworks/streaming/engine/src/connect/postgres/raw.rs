//! Values of any type in PostgreSQL's binary format, as parameters and in results.

use std::error::Error;

use bytes::BytesMut;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

#[derive(Debug)]
pub(super) struct RawValue<'a>(pub(super) &'a [u8]);

/// The values of a row. `None` is NULL.
pub(super) fn values(row: &Row) -> Vec<Option<&[u8]>> {
    let value = |index| row.get::<usize, Option<RawValue<'_>>>(index).map(|raw| raw.0);
    (0..row.len()).map(value).collect()
}

impl<'a> FromSql<'a> for RawValue<'a> {
    fn from_sql(_: &Type, bytes: &'a [u8]) -> Result<RawValue<'a>, Box<dyn Error + Sync + Send>> {
        Ok(RawValue(bytes))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl ToSql for RawValue<'_> {
    fn to_sql(&self, _: &Type, output: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        output.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}
