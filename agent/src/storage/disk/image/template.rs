//! A cache of the output of `mkfs.ext4`: the few non-zero blocks of an empty file system. Writing them to a sparse file
//! formats it in under a millisecond.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::storage::disk::ext4::BLOCK_BYTES;

/// The size limit of a template, which suffices for a file system of 8 TiB.
const BYTES_MAX: usize = 8 << 20;

/// An empty file system, as bytes in memory.
#[derive(Debug)]
pub(super) struct Template {
    length: u64,
    blocks: Vec<(u64, Box<[u8]>)>,
}

impl Template {
    /// Reads a freshly formatted image. Returns `None` if it has more than `BYTES_MAX` of data, as happens when the
    /// host's file system does not report holes.
    pub(super) fn read(image: &File) -> io::Result<Option<Self>> {
        let length = image.metadata()?.len();
        let mut blocks = Vec::new();
        let mut position = 0;
        let mut read = 0;
        while position < length {
            let data = match rustix::fs::seek(image, SeekFrom::Data(position)) {
                Err(Errno::NXIO) => break,
                data => data?,
            };
            let hole = rustix::fs::seek(image, SeekFrom::Hole(data))?;
            read += usize::try_from(hole - data).unwrap_or(usize::MAX);
            if read > BYTES_MAX {
                return Ok(None);
            }
            position = data;
            while position < hole {
                let mut block = vec![0; (hole - position).min(BLOCK_BYTES) as usize];
                image.read_exact_at(&mut block, position)?;
                let offset = position;
                position += block.len() as u64;
                if block.iter().any(|byte| *byte != 0) {
                    blocks.push((offset, block.into()));
                }
            }
        }
        Ok(Some(Template { length, blocks }))
    }

    /// Formats an empty file.
    pub(super) fn write(&self, image: &File) -> io::Result<()> {
        image.set_len(self.length)?;
        self.blocks
            .iter()
            .try_for_each(|(offset, block)| image.write_all_at(block, *offset))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_template_reproduces_the_image_and_keeps_it_sparse() {
        let (created, copy) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
        created.set_len(1 << 30).unwrap();
        let block = |byte| [byte; BLOCK_BYTES as usize];
        for (offset, byte) in [(0, 1), (1 << 20, 0), (3 << 20, 2), ((1 << 30) - BLOCK_BYTES, 3)] {
            created.write_all_at(&block(byte), offset).unwrap();
        }
        let template = Template::read(&created).unwrap().unwrap();
        assert_eq!(template.blocks.len(), 3, "all-zero blocks are omitted");
        template.write(&copy).unwrap();
        let mut found = block(9);
        for (offset, byte) in [(0, 1), (1 << 20, 0), (3 << 20, 2), ((1 << 30) - BLOCK_BYTES, 3)] {
            copy.read_exact_at(&mut found, offset).unwrap();
            assert_eq!(found, block(byte), "at {offset}");
        }
        let metadata = copy.metadata().unwrap();
        assert_eq!(metadata.len(), 1 << 30);
        assert!(metadata.blocks() * 512 < 1 << 20, "{} blocks", metadata.blocks());
    }

    #[test]
    fn an_image_with_too_much_data_yields_no_template() {
        let created = tempfile::tempfile().unwrap();
        let block = vec![1; 1 << 20];
        for index in 0..=(BYTES_MAX >> 20) as u64 {
            created.write_all_at(&block, index << 20).unwrap();
        }
        assert!(Template::read(&created).unwrap().is_none());
    }
}
