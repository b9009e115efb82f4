//! Rows in the order in which they came, kept in their batches. Small batches are put together, so that many of them take no
//! more room than few.

use std::collections::VecDeque;

use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_select::concat::concat_batches;
use arrow_select::interleave::interleave;
use arrow_select::take::take;

/// A batch of fewer rows is put together with the one before it, if that one is small, too.
const SMALL: usize = 1_024;

/// [`RowBuffer::merge`] copies at most this much, far less than the offsets of one text column can address.
const MERGED_BYTES_MAX: usize = 256 << 20;

/// The rows, with numbers that go up by one.
#[derive(Debug)]
pub(crate) struct RowBuffer {
    pieces: VecDeque<Piece>,
    /// How many pieces there were before the first.
    dropped: u32,
    /// The number that the next row gets.
    end: u32,
    bytes: usize,
}

#[derive(Debug)]
struct Piece {
    /// The number of its first row.
    start: u32,
    batch: RecordBatch,
    bytes: usize,
}

impl Piece {
    fn new(start: u32, batch: RecordBatch) -> Piece {
        Piece {
            bytes: batch.get_array_memory_size(),
            start,
            batch,
        }
    }
}

impl RowBuffer {
    /// An empty pile, whose first row will have this number.
    pub(crate) fn new(start: u32) -> RowBuffer {
        RowBuffer {
            pieces: VecDeque::new(),
            dropped: 0,
            end: start,
            bytes: 0,
        }
    }

    /// The number that the next row gets.
    pub(crate) fn end(&self) -> u32 {
        self.end
    }

    /// How many bytes of memory this takes, about.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.pieces.capacity() * size_of::<Piece>()
    }

    /// Adds rows, and returns the piece in which they are, and the number of that piece's first row: of the rows from there on,
    /// those before the new ones may have been in another piece until now.
    pub(crate) fn push(&mut self, batch: RecordBatch) -> (u32, u32) {
        let rows = batch.num_rows() as u32;
        self.add(Piece::new(self.end, batch));
        self.end += rows;
        let mut last = self.pieces.len() - 1;
        while last > 0 {
            let (one, other) = (&self.pieces[last - 1], &self.pieces[last]);
            let (rows, more) = (one.batch.num_rows(), other.batch.num_rows());
            if rows >= SMALL || more * 2 < rows {
                break;
            }
            let schema = one.batch.schema();
            let both = concat_batches(&schema, [&one.batch, &other.batch]).expect("they are of one schema");
            let both = Piece::new(one.start, both);
            self.remove(last);
            self.remove(last - 1);
            self.add(both);
            last -= 1;
        }
        (self.dropped + last as u32, self.pieces[last].start)
    }

    /// Copies all rows into one piece, from which they are gathered faster. Returns that piece, unless there are too many or none.
    pub(crate) fn merge(&mut self) -> Option<u32> {
        let first = self.pieces.front().filter(|_| self.bytes <= MERGED_BYTES_MAX)?;
        let batches = self.pieces.iter().map(|piece| &piece.batch);
        let merged = Piece::new(first.start, concat_batches(&first.batch.schema(), batches).ok()?);
        self.pieces.clear();
        self.bytes = 0;
        self.add(merged);
        Some(self.dropped)
    }

    fn add(&mut self, piece: Piece) {
        self.bytes += piece.bytes;
        self.pieces.push_back(piece);
    }

    fn remove(&mut self, at: usize) {
        let piece = self.pieces.remove(at);
        self.bytes -= piece.map_or(0, |piece| piece.bytes);
    }

    /// Forgets the pieces that have only rows before this one.
    pub(crate) fn forget_before(&mut self, row: u32) {
        while let Some(first) = self.pieces.front() {
            if first.start + first.batch.num_rows() as u32 > row {
                break;
            }
            self.remove(0);
            self.dropped += 1;
        }
    }

    /// The rows from a number on, in their batches, each with the number of its first row.
    pub(crate) fn from(&self, row: u32) -> impl Iterator<Item = (u32, RecordBatch)> + '_ {
        self.pieces.iter().filter_map(move |piece| {
            let skipped = row.saturating_sub(piece.start) as usize;
            let rows = piece.batch.num_rows();
            (skipped < rows).then(|| (piece.start + skipped as u32, piece.batch.slice(skipped, rows - skipped)))
        })
    }

    /// The piece in which a row is.
    pub(crate) fn piece_of(&self, row: u32) -> u32 {
        let behind = self.pieces.partition_point(|piece| piece.start <= row);
        self.dropped + behind as u32 - 1
    }

    /// The columns of some rows, of which there is at least one, each given as its piece and its number.
    pub(crate) fn columns(&self, rows: &[(u32, u32)]) -> Vec<ArrayRef> {
        let pieces = rows.iter().map(|(piece, _)| (piece - self.dropped) as usize);
        let (first, last) = pieces.fold((usize::MAX, 0), |(first, last), piece| {
            (first.min(piece), last.max(piece))
        });
        let columns = 0..self.pieces[first].batch.num_columns();
        let taken = "the rows are of these batches";
        if first == last {
            let Piece { start, batch, .. } = &self.pieces[first];
            let rows = UInt32Array::from_iter_values(rows.iter().map(|(_, row)| row - start));
            return columns
                .map(|column| take(batch.column(column), &rows, None).expect(taken))
                .collect();
        }
        let places = rows.iter().map(|(piece, row)| {
            let piece = (piece - self.dropped) as usize;
            (piece - first, (row - self.pieces[piece].start) as usize)
        });
        let places: Vec<(usize, usize)> = places.collect();
        let column = |column: usize| {
            let pieces = self.pieces.range(first..=last);
            let arrays: Vec<&dyn Array> = pieces.map(|piece| &**piece.batch.column(column)).collect();
            interleave(&arrays, &places).expect(taken)
        };
        columns.map(column).collect()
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
        let mut places = vec![0];
        let mut next = 1;
        for size in [700, 1, 2, 3, 2_000, 1, 1, 1, 1, 900, 500, 30, 1_500, 7] {
            let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(next..next + size));
            next += size;
            let (piece, first) = pile.push(RecordBatch::try_from_iter([("n", numbers)]).unwrap());
            places.resize(next as usize, piece);
            places[first as usize..].fill(piece);
        }
        assert!(pile.pieces.len() < 10);
        assert_eq!(i64::from(pile.end()), next);
        pile.forget_before(900);
        let rows: Vec<(u32, u32)> = (900..next as u32)
            .rev()
            .step_by(3)
            .map(|row| (places[row as usize], row))
            .collect();
        let found = pile.columns(&rows).remove(0);
        let expected: Vec<i64> = rows.iter().map(|(_, row)| i64::from(*row)).collect();
        assert_eq!(found.as_primitive::<Int64Type>().values(), &expected[..]);
        assert!(rows.iter().all(|&(piece, row)| pile.piece_of(row) == piece));
        let rest: usize = pile.from(4_000).map(|(_, batch)| batch.num_rows()).sum();
        assert_eq!(rest as i64, next - 4_000);
    }
}
