//! From the lines of a file or another stream to the batches of an intake.

use super::{Batcher, Decoding, Lines, Mark, Unfit};
use crate::intake::Intake;

/// Reads lines as rows.
#[derive(Debug)]
pub struct LineReader {
    /// Where it is in the stream.
    pub lines: Lines,
    batcher: Batcher,
    /// So many lines at the beginning are neither names nor rows.
    skipped: u64,
    /// The names of the columns are still to come.
    header: bool,
}

impl LineReader {
    /// Reads a stream from its first byte on.
    pub fn new(decoding: &Decoding) -> LineReader {
        LineReader {
            lines: Lines::new(decoding),
            batcher: Batcher::new(decoding),
            skipped: decoding.skipped_lines(),
            header: decoding.has_header(),
        }
    }

    /// Whether the names of the columns are still to come.
    pub fn wants_header(&self) -> bool {
        self.header
    }

    /// Takes lines that are there, `lines_max` at most, and returns how many. `place` says where a line was.
    /// Rows may be left for a batch to which others come: see [`LineReader::finish`].
    ///
    /// # Errors
    /// The names of the columns cannot be read. They are expected in the next line then.
    #[inline]
    pub fn take(
        &mut self,
        lines_max: usize,
        place: impl Fn(Mark) -> String,
        intake: &mut Intake,
    ) -> Result<usize, Unfit> {
        let mut taken = 0;
        while taken < lines_max {
            let begin = self.lines.mark();
            let Some(piece) = self.lines.next() else { break };
            if self.skipped > 0 && begin.newlines.is_some_and(|before| before < self.skipped) {
                // A title, or what else people write above their rows.
            } else if self.header {
                self.header = !self.batcher.header(piece)?;
            } else {
                self.batcher.line(piece, || place(begin), intake);
            }
            taken += 1;
        }
        Ok(taken)
    }

    /// Gives the rows that are left: to be called before a read returns.
    pub fn finish(&mut self, intake: &mut Intake) {
        self.batcher.finish(intake);
    }

    /// Takes lines that are there with all of their rows, and says whether there may be more than `lines_max`.
    ///
    /// # Errors
    /// As for [`LineReader::take`].
    pub fn read(
        &mut self,
        lines_max: usize,
        place: impl Fn(Mark) -> String,
        intake: &mut Intake,
    ) -> Result<bool, Unfit> {
        let taken = self.take(lines_max, place, intake);
        self.finish(intake);
        Ok(taken? == lines_max)
    }

    /// Why a stream that has ended gave no row, if `skip_rows` is more than its lines.
    pub(crate) fn skipped_everything(&self) -> Option<Unfit> {
        let lines = self.lines.mark().newlines?;
        let is_short = lines > 0 && lines < self.skipped + u64::from(self.skipped > 0 && self.header);
        is_short.then(|| Unfit::new(format!("skip_rows = {} skips all lines", self.skipped)))
    }

    /// The stream begins again.
    pub fn restart(&mut self, decoding: &Decoding) {
        self.lines.seek(Mark::BEGINNING);
        self.header = decoding.has_header();
    }
}
