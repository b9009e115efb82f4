//! Reading and writing of Parquet files. A Parquet file can be read only once its footer is written. So the source
//! never tails one, and the sink builds each file in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{TimestampMicrosecondType, TimestampMillisecondType};
use arrow_array::{Array, ArrayRef, BooleanArray, UInt32Array, new_empty_array, new_null_array};
use arrow_schema::{FieldRef, Fields};
use arrow_select::filter::filter;
use arrow_select::take::take;
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, RowSelection, RowSelector};
use parquet::arrow::{ArrowWriter, ProjectionMask, parquet_to_arrow_field_levels};
use parquet::basic::Compression;
use parquet::errors::ParquetError;
use parquet::file::metadata::{KeyValue, ParquetMetaData};
use parquet::file::properties::WriterProperties;

use super::parquet_footer::Footer;
use super::parquet_pages::FileRowGroups;
use super::parquet_types::{as_legacy, convert, rounded_rows, sql_type};
use super::partition::Partition;
use super::random_access::Cursor;
use super::source_file::SourceFile;
use crate::batch::{DataType, Field, ROWS_MAX, RecordBatch, Schema, SchemaRef, TimeUnit, batch_with_rows, type_name};
use crate::connect::{BoxError, ConnectError, OptionError, Progress, ReadResult, Split};
use crate::encoding::rows::build_column;
use crate::format::{Columns, DecodeError, EXPANDED_BYTES_PER_READ, check_types};
use crate::timestamp;

/// The prefix of the footer keys with [`Partition::exact_values`]. The name of the column follows it.
const PARTITION_KEY_PREFIX: &str = "proffer.partition.";

/// The columns of a file, with the SQL types that hold their values.
pub(crate) fn parquet_fields(file: &File) -> Result<Fields, BoxError> {
    catch_panic(|| {
        let file = &Cursor::new(file.try_clone()?);
        let footer = Footer::read(file)?;
        let column = |(root, field): (usize, &FieldRef)| {
            let (bytes, text) = (sql_type(field, &DataType::Binary), sql_type(field, &DataType::Utf8));
            let is_text = bytes != text && !footer.annotates_strings() && sample_converts(file, &footer, root, &text)?;
            Ok(Field::new(field.name(), if is_text { text } else { bytes }, true))
        };
        footer.fields.iter().enumerate().map(column).collect()
    })
}

/// Returns true if the first rows of the top-level column with index `root` convert to `data_type`.
fn sample_converts(file: &Cursor, footer: &Footer, root: usize, data_type: &DataType) -> Result<bool, BoxError> {
    const BATCHES_MAX: usize = 16;
    let mut failed = Vec::new();
    for batch in reader(file.clone(), footer, &[root].into(), 0)?.take(BATCHES_MAX) {
        convert(batch?.column(0), &footer.fields[root], data_type, &mut failed)?;
    }
    Ok(failed.is_empty())
}

/// Opens a reader for the top-level columns with the indices `roots`. It skips the first `rows` rows.
fn reader(
    file: Cursor,
    footer: &Footer,
    roots: &BTreeSet<usize>,
    rows: u64,
) -> Result<ParquetRecordBatchReader, BoxError> {
    let mask = ProjectionMask::roots(&footer.descriptor, roots.iter().copied());
    check_compression(&footer.metadata, &mask)?;
    let batch_rows = rows_per_read(&footer.metadata, &mask);
    let levels = parquet_to_arrow_field_levels(&footer.descriptor, mask, Some(&footer.fields))?;
    let rows = usize::try_from(rows)?;
    let rest = usize::try_from(footer.metadata.file_metadata().num_rows())?.saturating_sub(rows);
    let after_skip = RowSelection::from(vec![RowSelector::skip(rows), RowSelector::select(rest)]);
    let pages = FileRowGroups {
        metadata: Arc::clone(&footer.metadata),
        file: Arc::new(file),
    };
    let selection = (rows > 0).then_some(after_skip);
    Ok(ParquetRecordBatchReader::try_new_with_row_groups(
        &levels, &pages, batch_rows, selection,
    )?)
}

/// The number of rows that fill one read, in the row group whose rows are the largest on average.
fn rows_per_read(metadata: &ParquetMetaData, mask: &ProjectionMask) -> usize {
    let mut row_bytes_max = 1;
    for group in metadata.row_groups() {
        let mut group_bytes: i64 = 0;
        for (leaf, column) in group.columns().iter().enumerate() {
            if mask.leaf_included(leaf) {
                // A dictionary stores a repeated value once. Only newer writers record the size of all repetitions.
                let decoded_bytes = column.unencoded_byte_array_data_bytes().unwrap_or(0);
                group_bytes = group_bytes.saturating_add(decoded_bytes.max(column.uncompressed_size()));
            }
        }
        row_bytes_max = row_bytes_max.max(group_bytes / group.num_rows().max(1));
    }
    ((EXPANDED_BYTES_PER_READ / row_bytes_max.unsigned_abs()) as usize).clamp(1, ROWS_MAX)
}

/// Checks that Parquet supports the type of each column that the job uses, and returns a copy of `columns`.
pub(super) fn check_columns(columns: &Columns) -> Result<Columns, OptionError> {
    check_types(columns.wanted())?;
    Ok(columns.clone())
}

/// Reads one Parquet file.
struct ParquetRows {
    source_file: SourceFile,
    columns: Columns,
    reader: Option<ParquetRecordBatchReader>,
    /// For each used column: its index in the reader's batches and its field in the file, or `None` if the file lacks
    /// it.
    sources: Vec<Option<(usize, FieldRef)>>,
    /// The read position, in rows from the start of the file.
    rows: u64,
    ended: bool,
}

impl std::fmt::Debug for ParquetRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ParquetRows")
            .field(&self.source_file)
            .field(&self.rows)
            .finish()
    }
}

/// Runs `operation`, and turns a panic into an error. The decoder can panic on malformed files.
fn catch_panic<T>(operation: impl FnOnce() -> Result<T, BoxError>) -> Result<T, BoxError> {
    catch_unwind(AssertUnwindSafe(operation)).unwrap_or_else(|_| Err("the Parquet file is corrupt".into()))
}

/// Opens a file at its stored position, which is the number of rows that were read.
pub(super) fn open(
    source_file: SourceFile,
    columns: &Columns,
    position: Option<&[u8]>,
) -> Result<Box<dyn Split>, ConnectError> {
    let rows = position.map_or(Ok(0), |position| position.try_into().map(u64::from_le_bytes));
    let message = "failed to restore a Parquet source: its stored position is not 8 bytes long";
    let rows = rows.map_err(|error| ConnectError::permanent(message, error))?;
    let mut file = ParquetRows {
        source_file,
        columns: columns.clone(),
        reader: None,
        sources: Vec::new(),
        rows,
        ended: false,
    };
    match file.source_file.open_cursor()? {
        Some(opened) => file.reader = Some(file.open_reader(opened)?),
        None if file.source_file.bounded => return Err(file.source_file.vanished_error(&format!("{rows} rows"))),
        None => file.ended = true,
    }
    Ok(Box::new(file))
}

impl ParquetRows {
    fn open_reader(&mut self, file: Cursor) -> Result<ParquetRecordBatchReader, ConnectError> {
        let (columns, rows) = (&mut self.columns, self.rows);
        let opened = catch_panic(|| {
            let footer = Footer::read(&file)?;
            for pair in footer
                .metadata
                .file_metadata()
                .key_value_metadata()
                .into_iter()
                .flatten()
            {
                if let Some(name) = pair.key.strip_prefix(PARTITION_KEY_PREFIX) {
                    columns.set_partition_value(name, Some(pair.value.clone().unwrap_or_default().into_bytes()));
                }
            }
            let roots = columns.field_indices(footer.fields.iter().map(|field| field.name().as_str()))?;
            for (field, root) in columns.wanted().fields().iter().zip(&roots) {
                root.map_or(Ok(()), |root| check_column(field, &footer.fields[root]))?;
            }
            let selected: BTreeSet<_> = roots.iter().flatten().copied().collect();
            let source = |root: usize| (selected.range(..root).count(), Arc::clone(&footer.fields[root]));
            let sources = roots.iter().map(|root| root.map(source)).collect();
            Ok((reader(file.clone(), &footer, &selected, rows)?, sources))
        });
        if opened.is_err() {
            self.source_file.check_uncompressed(&file)?;
        }
        let (reader, sources) = opened.map_err(|error| match error.downcast::<DecodeError>() {
            Ok(decode_error) => self
                .source_file
                .mismatch_error("the columns do not match the declaration", *decode_error),
            Err(error) => match error.downcast_ref() {
                Some(ParquetError::EOF(reason)) => self.source_file.incomplete_error(reason.clone()),
                _ => self.source_file.corrupt_error(error),
            },
        })?;
        self.sources = sources;
        Ok(reader)
    }

    /// Converts a batch to the declared types. Rejects rows with a value that does not fit, or with NULL in a NOT NULL
    /// column.
    fn convert_batch(&self, actual: &RecordBatch, result: &mut ReadResult) -> Result<RecordBatch, BoxError> {
        let mut reasons: BTreeMap<usize, DecodeError> = BTreeMap::new();
        let mut columns = Vec::new();
        let fields = self.columns.wanted().fields().iter();
        for ((field, source), default) in fields.zip(&self.sources).zip(self.columns.defaults()) {
            let (name, mut failed) = (field.name(), Vec::new());
            let column = match (source, default) {
                (Some((index, decoded)), _) => {
                    let (array, target) = (actual.column(*index), field.data_type());
                    if timestamp::is_exact_key(field) {
                        let reason = DecodeError::new(timestamp::rounded_key_reason(field));
                        reasons.extend(rounded_rows(array, target).into_iter().map(|row| (row, reason.clone())));
                    }
                    let legacy = timestamp::is_legacy(field).then(|| as_legacy(decoded));
                    convert(array, legacy.as_ref().unwrap_or(decoded), target, &mut failed)?
                }
                (None, Some(text)) => {
                    let value = build_column(field, 1, |_, column| column.put_default(&text));
                    failed.extend(0..value.null_count() * actual.num_rows());
                    take(&value, &UInt32Array::from(vec![0; actual.num_rows()]), None)?
                }
                (None, None) => new_null_array(field.data_type(), actual.num_rows()),
            };
            for row in failed {
                reasons.entry(row).or_insert_with(|| mistyped(field));
            }
            if !field.is_nullable() && column.null_count() > 0 {
                let missing = || DecodeError::new(format!("{name}: no value, but the column is NOT NULL"));
                for row in (0..column.len()).filter(|row| column.is_null(*row)) {
                    reasons.entry(row).or_insert_with(missing);
                }
            }
            columns.push(column);
        }
        if !reasons.is_empty() {
            let valid: BooleanArray = (0..actual.num_rows())
                .map(|row| Some(!reasons.contains_key(&row)))
                .collect();
            for column in &mut columns {
                *column = filter(column, &valid)?;
            }
        }
        let rows = actual.num_rows() - reasons.range(..actual.num_rows()).count();
        let batch = batch_with_rows(self.columns.wanted(), columns, rows)?;
        for (row, reason) in &reasons {
            let location = format!("{}: row {}", self.source_file.path.display(), self.rows + *row as u64);
            result.reject(reason, location, b"");
        }
        Ok(batch)
    }
}

fn mistyped(field: &Field) -> DecodeError {
    let hint = match field.data_type() {
        DataType::Utf8 => ": not UTF-8; declare it as BYTES",
        _ => "",
    };
    DecodeError::mistyped(field.name(), type_name(field.data_type()) + hint)
}

/// Rejects a column that cannot be converted to its declared type.
fn check_column(declared: &Field, actual: &Field) -> Result<(), DecodeError> {
    let converted = convert(
        &new_empty_array(actual.data_type()),
        actual,
        declared.data_type(),
        &mut Vec::new(),
    );
    converted.map(drop).map_err(|_| {
        DecodeError::new(format!(
            "column {} is {}, which cannot be read as {}",
            actual.name(),
            type_name(&sql_type(actual, &DataType::Binary)),
            type_name(declared.data_type())
        ))
    })
}

/// Rejects columns with an unsupported compression codec.
fn check_compression(metadata: &ParquetMetaData, mask: &ProjectionMask) -> Result<(), DecodeError> {
    for group in metadata.row_groups() {
        for (leaf, column) in group.columns().iter().enumerate() {
            if mask.leaf_included(leaf) && column.compression() == Compression::LZO {
                return Err(DecodeError::new(format!(
                    "column {} is compressed with LZO, which is not supported",
                    column.column_path()
                )));
            }
        }
    }
    Ok(())
}

impl Split for ParquetRows {
    fn read(&mut self, _rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        if self.ended {
            return Ok(Progress::End);
        }
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            // Reopen after an error.
            None => match self.source_file.open_cursor()? {
                Some(file) => self.open_reader(file)?,
                None if !self.source_file.bounded => {
                    let error = self.source_file.vanished_error(&format!("{} rows", self.rows));
                    tracing::warn!(%error, "stopped reading a file that no longer exists");
                    return Ok(Progress::End);
                }
                None => return Err(self.source_file.vanished_error(&format!("{} rows", self.rows))),
            },
        };
        let next = catch_panic(|| {
            let actual = reader.next().transpose()?;
            actual
                .map(|actual| Ok((actual.num_rows(), self.convert_batch(&actual, result)?)))
                .transpose()
        });
        let Some((count, batch)) = next.map_err(|error| self.source_file.corrupt_error(error))? else {
            self.ended = true;
            return Ok(Progress::End);
        };
        result.bytes += batch.get_array_memory_size() as u64;
        if batch.num_rows() > 0 {
            result.batches.push(batch);
        }
        self.rows += count as u64;
        self.reader = Some(reader);
        Ok(Progress::More)
    }

    fn offset(&self) -> Option<u64> {
        Some(self.rows)
    }

    fn position(&self) -> Vec<u8> {
        self.rows.to_le_bytes().to_vec()
    }
}

/// A Parquet file that is being built in memory.
pub(super) struct ParquetBuffer {
    writer: ArrowWriter<Vec<u8>>,
    schema: SchemaRef,
}

impl std::fmt::Debug for ParquetBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ParquetBuffer").field(&self.bytes()).finish()
    }
}

/// Timestamps are annotated as UTC, or other programs would read them as local times.
const TIME_ZONE: &str = "UTC";

fn with_utc(schema: &SchemaRef) -> SchemaRef {
    let fields = schema.fields().iter().map(|field| match field.data_type() {
        DataType::Timestamp(unit, None) => {
            let kind = DataType::Timestamp(*unit, Some(TIME_ZONE.into()));
            field.as_ref().clone().with_data_type(kind)
        }
        _ => field.as_ref().clone(),
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

fn write_error(error: ParquetError) -> ConnectError {
    ConnectError::permanent("failed to write a Parquet file", error)
}

impl ParquetBuffer {
    pub(super) fn new(schema: &SchemaRef, partition: &Partition) -> Result<ParquetBuffer, ConnectError> {
        let pair =
            |(name, value): &(String, String)| KeyValue::new(format!("{PARTITION_KEY_PREFIX}{name}"), value.clone());
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_key_value_metadata(Some(partition.exact_values.iter().map(pair).collect()))
            .build();
        let schema = with_utc(schema);
        let writer = ArrowWriter::try_new(Vec::new(), Arc::clone(&schema), Some(properties));
        let writer = writer.map_err(write_error)?;
        Ok(ParquetBuffer { writer, schema })
    }

    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let columns = batch.columns().iter().map(|column| match column.data_type() {
            DataType::Timestamp(TimeUnit::Millisecond, None) => {
                let with_utc = column.as_primitive::<TimestampMillisecondType>().clone();
                Arc::new(with_utc.with_timezone(TIME_ZONE)) as ArrayRef
            }
            DataType::Timestamp(TimeUnit::Microsecond, None) => {
                let with_utc = column.as_primitive::<TimestampMicrosecondType>().clone();
                Arc::new(with_utc.with_timezone(TIME_ZONE)) as ArrayRef
            }
            _ => Arc::clone(column),
        });
        let batch = batch_with_rows(&self.schema, columns.collect(), batch.num_rows());
        let batch = batch.map_err(|error| write_error(error.into()))?;
        self.writer.write(&batch).map_err(write_error)
    }

    /// The approximate file size.
    pub(super) fn bytes(&self) -> u64 {
        (self.writer.bytes_written() + self.writer.in_progress_size()) as u64
    }

    /// The approximate memory that the writer takes.
    #[cfg(feature = "s3")]
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.writer.bytes_written() + self.writer.memory_size()) as u64
    }

    /// Returns the complete file.
    pub(super) fn finish(self) -> Result<Vec<u8>, ConnectError> {
        self.writer.into_inner().map_err(write_error)
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::TimestampMillisecondArray;
    use parquet::basic::LogicalType;
    use parquet::data_type::{Int64Type, Int96, Int96Type};
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::file::writer::SerializedFileWriter;
    use parquet::schema::parser::parse_message_type;

    use super::*;
    use crate::batch::EVENT_TIME;
    use crate::connect::{SourceContext, Waker, open_source};

    #[test]
    fn large_values_shorten_a_read_with_or_without_a_dictionary() {
        let values = arrow_array::StringArray::from(vec!["x".repeat(500_000); 20]);
        let batch = RecordBatch::try_from_iter([("text", Arc::new(values) as ArrayRef)]).unwrap();
        for has_dictionary in [false, true] {
            let file = tempfile::tempfile().unwrap();
            let properties = WriterProperties::builder()
                .set_dictionary_enabled(has_dictionary)
                .build();
            let mut writer = ArrowWriter::try_new(&file, batch.schema(), Some(properties)).unwrap();
            writer.write(&batch).unwrap();
            writer.close().unwrap();

            let file = Cursor::new(file);
            let footer = Footer::read(&file).unwrap();
            let batches = reader(file, &footer, &[0].into(), 0).unwrap();
            assert_eq!(
                Vec::from_iter(batches.map(|batch| batch.unwrap().num_rows())),
                [8, 8, 4]
            );
        }
    }

    const FOR_EVER: i64 = 253_402_214_400_000;

    fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
        let field = |(name, kind): &(&str, DataType)| Field::new(*name, kind.clone(), true);
        Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()))
    }

    fn read(bytes: &[u8], schema: &SchemaRef) -> Result<RecordBatch, ConnectError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        std::fs::write(&path, bytes).unwrap();
        let context = SourceContext {
            index: 0,
            peers: 1,
            waker: Waker::none(),
        };
        let options = [
            ("connector", "files"),
            ("format", "parquet"),
            ("path", path.to_str().unwrap()),
            ("bounded", "true"),
        ];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let mut source = open_source(schema, &options.into(), &context)?;
        let split = source.discover()?.splits.remove(0);
        let mut result = ReadResult::default();
        source.open(&split, None)?.read(10, &mut result)?;
        Ok(result.batches.remove(0))
    }

    /// A file with the columns `At` (INT96, as Spark and Hive write it) and `n`.
    fn old_times() -> Vec<u8> {
        let message = parse_message_type("message m { required int96 At; required int64 n; }").unwrap();
        let mut writer = SerializedFileWriter::new(Vec::new(), Arc::new(message), Arc::default()).unwrap();
        let mut group = writer.next_row_group().unwrap();
        let mut column = group.next_column().unwrap().unwrap();
        // Nanoseconds of the day, and the Julian day: 9999-12-31 and 1600-01-01.
        let times = [5_373_484, 2_305_448].map(|day| Int96::from(vec![0, 0, day]));
        column.typed::<Int96Type>().write_batch(&times, None, None).unwrap();
        column.close().unwrap();
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<Int64Type>().write_batch(&[1, 2], None, None).unwrap();
        column.close().unwrap();
        group.close().unwrap();
        writer.into_inner().unwrap()
    }

    #[test]
    fn int96_timestamps_beyond_the_nanosecond_range_are_read() {
        let batch = read(&old_times(), &schema(&[("n", DataType::Int64), ("at", EVENT_TIME)])).unwrap();
        let times = batch.column(1).as_primitive::<TimestampMillisecondType>();
        assert_eq!(times.values(), &[FOR_EVER, -135_140 * 86_400_000]);
    }

    #[test]
    fn missing_or_mistyped_columns_are_reported() {
        for (columns, reason) in [
            (
                &[("id", DataType::Int64)][..],
                r#"expected the columns "id", found "At", "n""#,
            ),
            (
                &[("n", DataType::Int64), ("at", DataType::Boolean)],
                "which cannot be read as BOOLEAN",
            ),
        ] {
            let error = read(&old_times(), &schema(columns)).unwrap_err();
            assert!(matches!(error, ConnectError::Hopeless { .. }), "{error}");
            assert!(
                proffer_errors::with_causes(&error).ends_with(reason),
                "{}",
                proffer_errors::with_causes(&error)
            );
        }
    }

    #[test]
    fn timestamps_are_written_as_instants() {
        let schema = schema(&[("at", EVENT_TIME)]);
        let times = TimestampMillisecondArray::from(vec![Some(FOR_EVER), None]);
        let batch = RecordBatch::try_new(schema.clone(), vec![Arc::new(times)]).unwrap();
        let mut buffer = ParquetBuffer::new(&schema, &Partition::default()).unwrap();
        buffer.write(&batch).unwrap();
        let bytes = buffer.finish().unwrap();
        let reader = SerializedFileReader::new(bytes::Bytes::from(bytes.clone())).unwrap();
        let column = reader.metadata().file_metadata().schema_descr().column(0);
        let kind = column.logical_type_ref();
        assert!(
            matches!(kind, Some(LogicalType::Timestamp(kind)) if kind.is_adjusted_to_u_t_c),
            "{kind:?}"
        );
        assert_eq!(read(&bytes, &schema).unwrap(), batch);
    }
}
