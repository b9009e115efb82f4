//! Sparse files: the old GNU header, and GNU's three pax formats (GNU tar manual, "Storing Sparse Files").

use std::io::{self, Read};

use ::tar::{GnuExtSparseHeader, Header};

use super::{Reader, number};

const SEGMENTS_MAX: u64 = 1_000_000;

/// The map of a sparse file. The archive stores only its data segments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sparse {
    /// The size of the file, including holes.
    pub size: u64,
    /// The offset and length of each segment, in archive order.
    pub parts: Vec<(u64, u64)>,
    /// The real file name, if the entry has a placeholder.
    pub(super) name: Option<Vec<u8>>,
}

impl Sparse {
    /// Reads the map from an old GNU header and its extension blocks.
    pub(super) fn from_gnu_header(header: &Header, input: &mut impl Read) -> io::Result<Self> {
        let gnu = header
            .as_gnu()
            .ok_or_else(|| io::Error::other("a sparse file in the archive has no sparse map"))?;
        let mut sparse = Sparse {
            size: gnu.real_size()?,
            ..Sparse::default()
        };
        let add = |sparse: &mut Sparse, list: &[::tar::GnuSparseHeader]| {
            for part in list.iter().filter(|part| !part.is_empty()) {
                sparse.parts.push((part.offset()?, part.length()?));
            }
            check_count(sparse.parts.len() as u64)
        };
        add(&mut sparse, &gnu.sparse)?;
        let mut is_extended = gnu.is_extended();
        while is_extended {
            let mut extension = GnuExtSparseHeader::new();
            input.read_exact(extension.as_mut_bytes())?;
            add(&mut sparse, extension.sparse())?;
            is_extended = extension.is_extended();
        }
        sparse.check()?;
        Ok(sparse)
    }

    /// Checks that the segments are ordered, disjoint and within the file.
    fn check(&self) -> io::Result<()> {
        let mut end = 0_u64;
        for (offset, length) in &self.parts {
            let next = offset
                .checked_add(*length)
                .filter(|next| *offset >= end && *next <= self.size);
            end = next.ok_or_else(|| {
                io::Error::other("a sparse file in the archive has overlapping or out-of-range segments")
            })?;
        }
        check_count(self.parts.len() as u64)
    }
}

fn check_count(segments: u64) -> io::Result<()> {
    if segments > SEGMENTS_MAX {
        let problem = format!("a sparse file in the archive has more than {SEGMENTS_MAX} segments");
        return Err(io::Error::other(problem));
    }
    Ok(())
}

/// The sparse fields of a pax header.
#[derive(Default)]
pub(super) struct PaxFields {
    sparse: Sparse,
    offset: Option<u64>,
    has_map: bool,
    is_map_in_content: bool,
}

impl PaxFields {
    pub(super) fn read(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match key {
            b"size" | b"realsize" => self.sparse.size = number(value)?,
            b"name" => self.sparse.name = Some(value.to_vec()),
            b"major" => self.is_map_in_content = number(value)? == 1,
            b"numblocks" => self.has_map = true,
            b"offset" => self.offset = Some(number(value)?),
            b"numbytes" => {
                let offset = self.offset.take();
                let offset = offset
                    .ok_or_else(|| io::Error::other("a sparse file in the archive has a segment without an offset"))?;
                self.sparse.parts.push((offset, number(value)?));
            }
            b"map" => {
                self.has_map = true;
                let numbers = value.split(|byte| *byte == b',').filter(|text| !text.is_empty());
                let numbers = numbers.map(number).collect::<io::Result<Vec<_>>>()?;
                self.sparse.parts = numbers.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
            }
            _ => {}
        }
        Ok(())
    }

    /// Completes the map. Format 1.0 stores it at the start of the content.
    pub(super) fn finish<R: Read>(mut self, content: &mut Reader<R>) -> io::Result<Option<Sparse>> {
        if self.is_map_in_content {
            let before = content.remaining;
            let count = read_number_line(content)?;
            check_count(count)?;
            for _ in 0..count {
                let part = (read_number_line(content)?, read_number_line(content)?);
                self.sparse.parts.push(part);
            }
            let rest = (512 - (before - content.remaining) % 512) % 512;
            io::copy(&mut content.take(rest), &mut io::sink())?;
        } else if !self.has_map {
            return Ok(None);
        }
        self.sparse.check()?;
        Ok(Some(self.sparse))
    }
}

fn read_number_line(content: &mut impl Read) -> io::Result<u64> {
    let (mut text, mut byte) = (Vec::new(), [0]);
    loop {
        content.read_exact(&mut byte)?;
        match byte[0] {
            b'\n' => return number(&text),
            digit if text.len() < 20 => text.push(digit),
            _ => {
                return Err(io::Error::other(
                    "a sparse file in the archive has a corrupt sparse map",
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a map of one-byte segments, with one extension block for each.
    fn read_gnu_map(size: u64, offsets: &[u64]) -> io::Result<Sparse> {
        let mut header = Header::new_gnu();
        let gnu = header.as_gnu_mut().unwrap();
        gnu.set_real_size(size);
        gnu.set_is_extended(true);
        let mut blocks = Vec::new();
        for (index, offset) in offsets.iter().enumerate() {
            let mut block = GnuExtSparseHeader::new();
            block.sparse_mut()[0].set_offset(*offset);
            block.sparse_mut()[0].set_length(1);
            block.set_is_extended(index + 1 < offsets.len());
            blocks.extend_from_slice(block.as_bytes());
        }
        Sparse::from_gnu_header(&header, &mut &blocks[..])
    }

    /// A check of the whole map after each block would take five billion steps.
    #[test]
    fn a_long_gnu_map_is_checked_in_linear_time() {
        let offsets: Vec<u64> = (0..100_000).collect();
        assert_eq!(read_gnu_map(100_000, &offsets).unwrap().parts.len(), 100_000);
        assert!(read_gnu_map(9, &[2, 1]).is_err());
        assert!(read_gnu_map(9, &[1, 9]).is_err());
    }
}
