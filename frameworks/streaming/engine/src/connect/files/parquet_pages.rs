//! The page reader for Parquet. It decompresses Zstandard pages in pure Rust, so that the feature `parquet` needs no C
//! library, and leaves other codecs to the `parquet` crate.

use std::io::{BufReader, Read};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parquet::arrow::arrow_reader::RowGroups;
use parquet::basic::Compression;
use parquet::column::page::{Page, PageIterator, PageMetadata, PageReader};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ParquetMetaData, RowGroupMetaData};
use parquet::file::reader::{ChunkReader, Length, SerializedPageReader};
use ruzstd::decoding::StreamingDecoder;

use super::random_access::Cursor;

/// The maximum size of a decompressed page.
const PAGE_BYTES_MAX: u64 = 1 << 30;

impl Length for Cursor {
    fn len(&self) -> u64 {
        self.size().unwrap_or(0)
    }
}

impl ChunkReader for Cursor {
    type T = BufReader<Cursor>;

    fn get_read(&self, start: u64) -> Result<BufReader<Cursor>> {
        Ok(BufReader::new(self.at(start)))
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        Ok(self.read_range(start, length)?.into())
    }
}

/// All row groups of a file.
pub(super) struct FileRowGroups {
    pub(super) file: Arc<Cursor>,
    pub(super) metadata: Arc<ParquetMetaData>,
}

impl RowGroups for FileRowGroups {
    fn num_rows(&self) -> usize {
        self.row_groups().map(|group| group.num_rows() as usize).sum()
    }

    fn column_chunks(&self, column: usize) -> Result<Box<dyn PageIterator>> {
        Ok(Box::new(ColumnChunks {
            file: Arc::clone(&self.file),
            metadata: Arc::clone(&self.metadata),
            column,
            groups: 0..self.metadata.num_row_groups(),
        }))
    }

    fn row_groups(&self) -> Box<dyn Iterator<Item = &RowGroupMetaData> + '_> {
        Box::new(self.metadata.row_groups().iter())
    }

    fn metadata(&self) -> &ParquetMetaData {
        &self.metadata
    }
}

/// The chunks of one column, one for each row group.
struct ColumnChunks {
    file: Arc<Cursor>,
    metadata: Arc<ParquetMetaData>,
    column: usize,
    groups: Range<usize>,
}

impl ColumnChunks {
    fn open(&self, group: usize) -> Result<Box<dyn PageReader>> {
        let group = self.metadata.row_group(group);
        let (chunk, rows) = (group.column(self.column), group.num_rows() as usize);
        let file = Arc::clone(&self.file);
        // Some writers store 0 if there is no dictionary page, or if it is at the first data page's offset.
        let dictionary = chunk.dictionary_page_offset().filter(|offset| *offset > 0);
        let is_zstandard = matches!(chunk.compression(), Compression::ZSTD(_));
        let chunk = chunk.clone().into_builder().set_dictionary_page_offset(dictionary);
        if !is_zstandard {
            return Ok(Box::new(SerializedPageReader::new(file, &chunk.build()?, rows, None)?));
        }
        // Declare the chunk uncompressed, to get its raw pages.
        let chunk = chunk.set_compression(Compression::UNCOMPRESSED);
        let compressed = SerializedPageReader::new(file, &chunk.build()?, rows, None)?;
        Ok(Box::new(ZstdPageReader(compressed)))
    }
}

impl Iterator for ColumnChunks {
    type Item = Result<Box<dyn PageReader>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.groups.next().map(|group| self.open(group))
    }
}

impl PageIterator for ColumnChunks {}

struct ZstdPageReader(SerializedPageReader<Cursor>);

impl Iterator for ZstdPageReader {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for ZstdPageReader {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        self.0.get_next_page()?.map(decompress).transpose()
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.0.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.0.skip_next_page()
    }

    fn supports_deferred_dictionary(&self) -> bool {
        self.0.supports_deferred_dictionary()
    }

    fn take_deferred_dictionary(&mut self) -> Result<Option<Page>> {
        self.0.take_deferred_dictionary()?.map(decompress).transpose()
    }

    fn at_record_boundary(&mut self) -> Result<bool> {
        self.0.at_record_boundary()
    }
}

fn decompress(mut page: Page) -> Result<Page> {
    let (bytes, levels) = match &mut page {
        Page::DataPageV2 {
            is_compressed: false, ..
        } => return Ok(page),
        // The levels are uncompressed, and precede the values.
        Page::DataPageV2 {
            buf,
            def_levels_byte_len,
            rep_levels_byte_len,
            ..
        } => (buf, *def_levels_byte_len as usize + *rep_levels_byte_len as usize),
        Page::DataPage { buf, .. } | Page::DictionaryPage { buf, .. } => (buf, 0),
    };
    let corrupt =
        |error: &dyn std::fmt::Display| ParquetError::General(format!("failed to decompress a page: {error}"));
    let (levels, compressed) = bytes
        .split_at_checked(levels)
        .ok_or_else(|| corrupt(&"the page is truncated"))?;
    let mut decompressed = levels.to_vec();
    if !compressed.is_empty() {
        let decoder = StreamingDecoder::new(compressed).map_err(|error| corrupt(&error))?;
        let read = decoder.take(PAGE_BYTES_MAX).read_to_end(&mut decompressed);
        read.map_err(|error| corrupt(&error))?;
    }
    *bytes = decompressed.into();
    Ok(page)
}
