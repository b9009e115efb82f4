//! `Record` implementations for numbers, strings, timestamps, options and tuples.

use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int32Type, Int64Type, TimestampMillisecondType};
use arrow_array::{Array, ArrayRef, BooleanArray, PrimitiveArray, StringArray};
use arrow_buffer::{BooleanBuffer, NullBuffer, ScalarBuffer};

use super::record::join;
use super::{Record, Timestamp};
use crate::batch::{DataType, EVENT_TIME, Field};
use crate::state::codec::{Reader as Bytes, put_bytes};

/// A record with a single column, or an `Option` of such a record. Its values can be compared, as `min` and `max`
/// require.
pub trait Value: Record {}

/// A number, or an `Option` of one, which can be summed.
pub trait Number: Value {
    /// The type of a sum. An integer sum is `None` on overflow.
    type Sum: Record;
    /// The type of a mean.
    type Mean: Record;
}

/// A column builder that is optimized for few NULLs.
#[derive(Debug, Default)]
pub struct Written<V> {
    values: Vec<V>,
    nulls: Vec<usize>,
}

impl<V: Default> Written<V> {
    #[inline]
    fn push(&mut self, value: V) {
        if self.values.capacity() == 0 {
            self.values.reserve(crate::batch::ROWS_MAX);
        }
        self.values.push(value);
    }

    fn push_null(&mut self) {
        self.nulls.push(self.values.len());
        self.push(V::default());
    }

    fn take(&mut self) -> (Vec<V>, Option<NullBuffer>) {
        let values = std::mem::take(&mut self.values);
        let nulls = std::mem::take(&mut self.nulls);
        let valid = (!nulls.is_empty()).then(|| {
            let mut valid = vec![true; values.len()];
            nulls.iter().for_each(|&row| valid[row] = false);
            NullBuffer::new(BooleanBuffer::from(valid))
        });
        (values, valid)
    }
}

/// A reader of a numeric column.
#[derive(Debug, Clone, Copy)]
pub struct Numbers<'columns, N> {
    values: &'columns [N],
    nulls: Option<&'columns NullBuffer>,
}

fn field(name: &str, data_type: DataType, nullable: bool) -> Field {
    Field::new(if name.is_empty() { "value" } else { name }, data_type, nullable)
}

macro_rules! number {
    ($rust:ty, $arrow:ty, $data_type:expr, $native:ty, $from:expr, $to:expr) => {
        impl Record for $rust {
            type Reader<'columns> = Numbers<'columns, $native>;
            type Writer = Written<$native>;
            const WIDTH: usize = 1;

            fn fields(name: &str, nullable: bool, fields: &mut Vec<Field>) {
                fields.push(field(name, $data_type, nullable));
            }

            fn reader(columns: &[ArrayRef]) -> Self::Reader<'_> {
                let column = columns[0].as_primitive::<$arrow>();
                Numbers {
                    values: column.values(),
                    nulls: column.nulls(),
                }
            }

            #[inline]
            fn read(reader: &Self::Reader<'_>, row: usize) -> Self {
                // The row is always in range. `get` cannot panic, unlike indexing, so the compiler can remove reads of
                // unused fields.
                $from(reader.values.get(row).copied().unwrap_or_default())
            }

            fn is_none(reader: &Self::Reader<'_>, row: usize) -> bool {
                reader.nulls.is_some_and(|nulls| nulls.is_null(row))
            }

            #[inline]
            fn write(&self, writer: &mut Self::Writer) {
                writer.push($to(*self));
            }

            fn write_none(writer: &mut Self::Writer) {
                writer.push_null();
            }

            #[inline]
            fn text_bytes(_: &Self::Writer) -> usize {
                0
            }

            fn finish(writer: &mut Self::Writer, columns: &mut Vec<ArrayRef>) {
                let (values, nulls) = writer.take();
                columns.push(Arc::new(PrimitiveArray::<$arrow>::new(
                    ScalarBuffer::from(values),
                    nulls,
                )));
            }

            fn put(&self, bytes: &mut Vec<u8>) {
                bytes.extend_from_slice(&$to(*self).to_le_bytes());
            }

            fn get(bytes: &mut Bytes<'_>) -> Option<Self> {
                let bytes = bytes.take(size_of::<$native>())?;
                Some($from(<$native>::from_le_bytes(bytes.try_into().ok()?)))
            }
        }

        impl Value for $rust {}
        impl Value for Option<$rust> {}
    };
}

number!(i64, Int64Type, DataType::Int64, i64, |value| value, |value| value);
number!(i32, Int32Type, DataType::Int32, i32, |value| value, |value| value);
number!(f64, Float64Type, DataType::Float64, f64, |value| value, |value| value);
number!(
    Timestamp,
    TimestampMillisecondType,
    EVENT_TIME,
    i64,
    Timestamp::from_millis,
    Timestamp::millis
);

macro_rules! impl_number {
    ($($number:ty: $sum:ty, $mean:ty;)*) => {
        $(impl Number for $number {
            type Sum = $sum;
            type Mean = $mean;
        })*
    };
}

impl_number! {
    i32: Option<i64>, f64;
    i64: Option<i64>, f64;
    f64: f64, f64;
    Option<i32>: Option<i64>, Option<f64>;
    Option<i64>: Option<i64>, Option<f64>;
    Option<f64>: Option<f64>, Option<f64>;
}

impl Record for bool {
    type Reader<'columns> = &'columns BooleanArray;
    type Writer = Written<bool>;
    const WIDTH: usize = 1;

    fn fields(name: &str, nullable: bool, fields: &mut Vec<Field>) {
        fields.push(field(name, DataType::Boolean, nullable));
    }

    fn reader(columns: &[ArrayRef]) -> Self::Reader<'_> {
        columns[0].as_boolean()
    }

    #[inline]
    fn read(reader: &Self::Reader<'_>, row: usize) -> Self {
        reader.value(row)
    }

    fn is_none(reader: &Self::Reader<'_>, row: usize) -> bool {
        reader.is_null(row)
    }

    #[inline]
    fn write(&self, writer: &mut Self::Writer) {
        writer.push(*self);
    }

    fn write_none(writer: &mut Self::Writer) {
        writer.push_null();
    }

    #[inline]
    fn text_bytes(_: &Self::Writer) -> usize {
        0
    }

    fn finish(writer: &mut Self::Writer, columns: &mut Vec<ArrayRef>) {
        let (values, nulls) = writer.take();
        columns.push(Arc::new(BooleanArray::new(BooleanBuffer::from(values), nulls)));
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(*self));
    }

    fn get(bytes: &mut Bytes<'_>) -> Option<Self> {
        bytes.u8().map(|byte| byte == 1)
    }
}

impl Value for bool {}
impl Value for Option<bool> {}

impl Record for String {
    type Reader<'columns> = &'columns StringArray;
    type Writer = StringBuilder;
    const WIDTH: usize = 1;

    fn fields(name: &str, nullable: bool, fields: &mut Vec<Field>) {
        fields.push(field(name, DataType::Utf8, nullable));
    }

    fn reader(columns: &[ArrayRef]) -> Self::Reader<'_> {
        columns[0].as_string()
    }

    fn read(reader: &Self::Reader<'_>, row: usize) -> Self {
        reader.value(row).to_owned()
    }

    fn read_into(&mut self, reader: &Self::Reader<'_>, row: usize) {
        self.clear();
        self.push_str(reader.value(row));
    }

    fn is_none(reader: &Self::Reader<'_>, row: usize) -> bool {
        reader.is_null(row)
    }

    fn write(&self, writer: &mut Self::Writer) {
        writer.append_value(self);
    }

    fn write_none(writer: &mut Self::Writer) {
        writer.append_null();
    }

    fn text_bytes(writer: &Self::Writer) -> usize {
        writer.values_slice().len()
    }

    fn finish(writer: &mut Self::Writer, columns: &mut Vec<ArrayRef>) {
        columns.push(Arc::new(writer.finish()));
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        put_bytes(bytes, self.as_bytes());
    }

    fn get(bytes: &mut Bytes<'_>) -> Option<Self> {
        String::from_utf8(bytes.bytes()?.to_vec()).ok()
    }
}

impl Value for String {}
impl Value for Option<String> {}

impl<T: Record> Record for Option<T> {
    type Reader<'columns> = T::Reader<'columns>;
    type Writer = T::Writer;
    const WIDTH: usize = T::WIDTH;

    fn fields(name: &str, _: bool, fields: &mut Vec<Field>) {
        T::fields(name, true, fields);
    }

    fn reader(columns: &[ArrayRef]) -> Self::Reader<'_> {
        T::reader(columns)
    }

    #[inline]
    fn read(reader: &Self::Reader<'_>, row: usize) -> Self {
        (!T::is_none(reader, row)).then(|| T::read(reader, row))
    }

    #[inline]
    fn read_into(&mut self, reader: &Self::Reader<'_>, row: usize) {
        match self {
            Some(value) if !T::is_none(reader, row) => value.read_into(reader, row),
            _ => *self = Self::read(reader, row),
        }
    }

    fn is_none(reader: &Self::Reader<'_>, row: usize) -> bool {
        T::is_none(reader, row)
    }

    #[inline]
    fn write(&self, writer: &mut Self::Writer) {
        match self {
            Some(value) => value.write(writer),
            None => T::write_none(writer),
        }
    }

    fn write_none(writer: &mut Self::Writer) {
        T::write_none(writer);
    }

    #[inline]
    fn text_bytes(writer: &Self::Writer) -> usize {
        T::text_bytes(writer)
    }

    fn finish(writer: &mut Self::Writer, columns: &mut Vec<ArrayRef>) {
        T::finish(writer, columns);
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.is_some()));
        self.iter().for_each(|value| value.put(bytes));
    }

    fn get(bytes: &mut Bytes<'_>) -> Option<Self> {
        match bytes.u8()? {
            0 => Some(None),
            _ => T::get(bytes).map(Some),
        }
    }
}

macro_rules! tuple {
    ($($part:ident $index:tt),*) => {
        #[allow(unused_variables, non_snake_case, clippy::unused_unit, reason = "a tuple may be empty")]
        impl<$($part: Record),*> Record for ($($part,)*) {
            type Reader<'columns> = ($($part::Reader<'columns>,)*);
            type Writer = ($($part::Writer,)*);
            const WIDTH: usize = 0 $(+ $part::WIDTH)*;

            fn fields(name: &str, nullable: bool, fields: &mut Vec<Field>) {
                $($part::fields(&join(name, stringify!($index)), nullable, fields);)*
            }

            fn reader(columns: &[ArrayRef]) -> Self::Reader<'_> {
                $(let ($part, columns) = columns.split_at($part::WIDTH);)*
                ($($part::reader($part),)*)
            }

            #[inline]
            fn read(reader: &Self::Reader<'_>, row: usize) -> Self {
                ($($part::read(&reader.$index, row),)*)
            }

            #[inline]
            fn read_into(&mut self, reader: &Self::Reader<'_>, row: usize) {
                $(self.$index.read_into(&reader.$index, row);)*
            }

            fn is_none(reader: &Self::Reader<'_>, row: usize) -> bool {
                true $(&& $part::is_none(&reader.$index, row))*
            }

            #[inline]
            fn write(&self, writer: &mut Self::Writer) {
                $(self.$index.write(&mut writer.$index);)*
            }

            fn write_none(writer: &mut Self::Writer) {
                $($part::write_none(&mut writer.$index);)*
            }

            #[inline]
            fn text_bytes(writer: &Self::Writer) -> usize {
                0 $(+ $part::text_bytes(&writer.$index))*
            }

            fn finish(writer: &mut Self::Writer, columns: &mut Vec<ArrayRef>) {
                $($part::finish(&mut writer.$index, columns);)*
            }

            fn put(&self, bytes: &mut Vec<u8>) {
                $(self.$index.put(bytes);)*
            }

            fn get(bytes: &mut Bytes<'_>) -> Option<Self> {
                Some(($($part::get(bytes)?,)*))
            }
        }
    };
}

tuple!();
tuple!(A 0);
tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);
tuple!(A 0, B 1, C 2, D 3);
tuple!(A 0, B 1, C 2, D 3, E 4);
tuple!(A 0, B 1, C 2, D 3, E 4, F 5);
