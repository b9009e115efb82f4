//! A buffer of rows in arrival order, stored in their batches. Small batches are concatenated to limit the overhead.

use std::collections::VecDeque;

use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_select::concat::concat_batches;
use arrow_select::interleave::interleave;
use arrow_select::take::take;

/// Batches with fewer rows than this are concatenated.
const SMALL_BATCH_ROWS: usize = 1_024;

/// [`RowBuffer::merge`] copies at most this many bytes, so that the 32-bit offsets of a string column cannot overflow.
const MERGED_BYTES_MAX: usize = 256 << 20;

/// Rows, stored in chunks. Rows and chunks have consecutive indexes, which stay valid when older chunks are dropped.
#[derive(Debug, Default)]
pub(crate) struct RowBuffer {
    chunks: VecDeque<Chunk>,
    /// The number of chunks that were dropped from the front.
    dropped: u32,
    /// The index of the next row.
    end: u32,
    bytes: usize,
}

#[derive(Debug)]
struct Chunk {
    /// The index of its first row.
    start: u32,
    batch: RecordBatch,
    bytes: usize,
}

impl Chunk {
    fn new(start: u32, batch: RecordBatch) -> Chunk {
        Chunk {
            bytes: batch.get_array_memory_size(),
            start,
            batch,
        }
    }
}

impl RowBuffer {
    /// Creates an empty buffer whose first row gets the index `start`.
    pub(crate) fn new(start: u32) -> RowBuffer {
        RowBuffer {
            end: start,
            ..RowBuffer::default()
        }
    }

    pub(crate) fn end(&self) -> u32 {
        self.end
    }

    /// The approximate memory size.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.chunks.capacity() * size_of::<Chunk>()
    }

    /// Appends rows. Returns the index of the chunk that holds them, and the index of that chunk's first row. The
    /// chunk can start with earlier rows, if small batches were concatenated.
    pub(crate) fn push(&mut self, batch: RecordBatch) -> (u32, u32) {
        let rows = batch.num_rows() as u32;
        self.add(Chunk::new(self.end, batch));
        self.end += rows;
        let mut last = self.chunks.len() - 1;
        while last > 0 {
            let (one, other) = (&self.chunks[last - 1], &self.chunks[last]);
            let (rows, next_rows) = (one.batch.num_rows(), other.batch.num_rows());
            if rows >= SMALL_BATCH_ROWS || next_rows * 2 < rows {
                break;
            }
            let schema = one.batch.schema();
            let merged = concat_batches(&schema, [&one.batch, &other.batch]).expect("all batches have the same schema");
            let merged = Chunk::new(one.start, merged);
            self.remove(last);
            self.remove(last - 1);
            self.add(merged);
            last -= 1;
        }
        (self.dropped + last as u32, self.chunks[last].start)
    }

    /// Concatenates all rows into one chunk, which speeds up reading rows by index. Returns that chunk's index, or
    /// `None` if the buffer is empty or too large.
    pub(crate) fn merge(&mut self) -> Option<u32> {
        let first = self.chunks.front().filter(|_| self.bytes <= MERGED_BYTES_MAX)?;
        let batches = self.chunks.iter().map(|chunk| &chunk.batch);
        let merged = Chunk::new(first.start, concat_batches(&first.batch.schema(), batches).ok()?);
        self.chunks.clear();
        self.bytes = 0;
        self.add(merged);
        Some(self.dropped)
    }

    fn add(&mut self, chunk: Chunk) {
        self.bytes += chunk.bytes;
        self.chunks.push_back(chunk);
    }

    fn remove(&mut self, index: usize) {
        let chunk = self.chunks.remove(index);
        self.bytes -= chunk.map_or(0, |chunk| chunk.bytes);
    }

    /// Drops the chunks that end before `row`.
    pub(crate) fn drop_before(&mut self, row: u32) {
        while let Some(first) = self.chunks.front()
            && first.start + first.batch.num_rows() as u32 <= row
        {
            self.remove(0);
            self.dropped += 1;
        }
    }

    /// The rows from `row` on, in batches, each with the index of its first row.
    pub(crate) fn batches_from(&self, row: u32) -> impl Iterator<Item = (u32, RecordBatch)> + '_ {
        self.chunks.iter().filter_map(move |chunk| {
            let skipped = row.saturating_sub(chunk.start) as usize;
            let rows = chunk.batch.num_rows();
            (skipped < rows).then(|| (chunk.start + skipped as u32, chunk.batch.slice(skipped, rows - skipped)))
        })
    }

    /// The chunk that contains `row`.
    pub(crate) fn chunk_of(&self, row: u32) -> u32 {
        let next_chunk = self.chunks.partition_point(|chunk| chunk.start <= row);
        self.dropped + next_chunk as u32 - 1
    }

    /// Gathers the columns of `rows`, given as (chunk index, row index). It must not be empty.
    pub(crate) fn columns(&self, rows: &[(u32, u32)]) -> Vec<ArrayRef> {
        self.columns_or(rows, |_| None)
    }

    /// Like [`RowBuffer::columns`], but takes each column that `known` returns from there.
    pub(crate) fn columns_or(&self, rows: &[(u32, u32)], known: impl Fn(usize) -> Option<ArrayRef>) -> Vec<ArrayRef> {
        let chunks = rows.iter().map(|(chunk, _)| (chunk - self.dropped) as usize);
        let (first, last) = chunks.fold((usize::MAX, 0), |(first, last), chunk| {
            (first.min(chunk), last.max(chunk))
        });
        let columns = 0..self.chunks[first].batch.num_columns();
        let invariant = "the indices are within the chunks";
        if first == last {
            let Chunk { start, batch, .. } = &self.chunks[first];
            let rows = UInt32Array::from_iter_values(rows.iter().map(|(_, row)| row - start));
            let gather = |column| take(batch.column(column), &rows, None).expect(invariant);
            return columns
                .map(|column| known(column).unwrap_or_else(|| gather(column)))
                .collect();
        }
        let indices = rows.iter().map(|(chunk, row)| {
            let chunk = (chunk - self.dropped) as usize;
            (chunk - first, (row - self.chunks[chunk].start) as usize)
        });
        let indices: Vec<(usize, usize)> = indices.collect();
        let gather = |column: usize| {
            let chunks = self.chunks.range(first..=last);
            let arrays: Vec<&dyn Array> = chunks.map(|chunk| &**chunk.batch.column(column)).collect();
            interleave(&arrays, &indices).expect(invariant)
        };
        columns
            .map(|column| known(column).unwrap_or_else(|| gather(column)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::Int64Array;
    use arrow_array::cast::AsArray;
    use arrow_array::types::Int64Type;

    use super::*;

    #[test]
    fn rows_keep_their_numbers_however_small_their_batches_are() {
        let mut pile = RowBuffer::new(1);
        let mut indices = vec![0];
        let mut next = 1;
        for size in [700, 1, 2, 3, 2_000, 1, 1, 1, 1, 900, 500, 30, 1_500, 7] {
            let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(next..next + size));
            next += size;
            let (chunk, first) = pile.push(RecordBatch::try_from_iter([("n", numbers)]).unwrap());
            indices.resize(next as usize, chunk);
            indices[first as usize..].fill(chunk);
        }
        assert!(pile.chunks.len() < 10);
        assert_eq!(i64::from(pile.end()), next);
        pile.drop_before(900);
        let rows: Vec<(u32, u32)> = (900..next as u32)
            .rev()
            .step_by(3)
            .map(|row| (indices[row as usize], row))
            .collect();
        let found = pile.columns(&rows).remove(0);
        let expected: Vec<i64> = rows.iter().map(|(_, row)| i64::from(*row)).collect();
        assert_eq!(found.as_primitive::<Int64Type>().values(), &expected[..]);
        assert!(rows.iter().all(|&(chunk, row)| pile.chunk_of(row) == chunk));
        let rest: usize = pile.batches_from(4_000).map(|(_, batch)| batch.num_rows()).sum();
        assert_eq!(rest as i64, next - 4_000);
    }
}
