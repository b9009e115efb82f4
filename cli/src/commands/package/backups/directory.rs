//! Backups in a directory. Only their owner can read them.

use std::io;
use std::path::{Path, PathBuf};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use proffer_files::modes::{self, PRIVATE_DIRECTORY, PRIVATE_FILE};
use proffer_files::platform::{self, OpenOptionsExt as _};
use tokio::fs::{self, File};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter};

use super::store::{Chunks, Entry, Pending, Store, Upload};

const CHUNK_BYTES: usize = 256 << 10;

pub(super) struct Directory(pub(super) PathBuf);

impl Store for Directory {
    fn directories(&self) -> Pending<'_, Vec<String>> {
        Box::pin(async {
            let (mut entries, mut names) = (fs::read_dir(&self.0).await?, Vec::new());
            while let Some(entry) = entries.next_entry().await? {
                if entry.path().is_dir() {
                    names.extend(entry.file_name().into_string());
                }
            }
            Ok(names)
        })
    }

    fn list<'a>(&'a self, id: &'a str) -> Pending<'a, Vec<Entry>> {
        Box::pin(async move {
            let (mut entries, mut files) = (fs::read_dir(self.0.join(id)).await?, Vec::new());
            while let Some(entry) = entries.next_entry().await? {
                let metadata = entry.metadata().await?;
                files.push(Entry {
                    name: entry.file_name().to_string_lossy().into_owned(),
                    bytes: metadata.len(),
                    modified: metadata.modified()?,
                });
            }
            Ok(files)
        })
    }

    fn read<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, Chunks> {
        Box::pin(async move {
            let file = File::open(self.0.join(id).join(name)).await?;
            let chunks = stream::try_unfold(file, |mut file| async move {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let length = file.read_buf(&mut chunk).await?;
                Ok((length > 0).then_some((chunk, file)))
            });
            Ok(chunks.boxed_local())
        })
    }

    fn put<'a>(&'a self, id: &'a str, name: &'a str, content: Vec<u8>) -> Pending<'a, ()> {
        Box::pin(async move {
            let directory = std::path::absolute(self.0.join(id))?;
            create_durably(&directory)?;
            proffer_files::atomic::write_private(&directory.join(name), content)
        })
    }

    fn create<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, Box<dyn Upload>> {
        Box::pin(async move {
            let mut options = std::fs::OpenOptions::new();
            options.write(true).create_new(true).mode(PRIVATE_FILE);
            let file = File::from_std(options.open(self.0.join(id).join(name))?);
            Ok(Box::new(BufWriter::with_capacity(CHUNK_BYTES, file)) as Box<dyn Upload>)
        })
    }

    fn delete<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            let directory = self.0.join(id);
            match fs::remove_file(directory.join(name)).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                removed => removed?,
            }
            // This fails while it has other files.
            fs::remove_dir(&directory)
                .await
                .or_else(|_| platform::sync_directory(&directory))
        })
    }
}

impl Upload for BufWriter<File> {
    fn write<'a>(&'a mut self, bytes: &'a [u8]) -> Pending<'a, ()> {
        self.write_all(bytes).boxed_local()
    }

    fn finish(&mut self) -> Pending<'_, ()> {
        Box::pin(async {
            self.flush().await?;
            self.get_ref().sync_all().await
        })
    }

    fn abort(&mut self) -> Pending<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// Creates the directory of an absolute path and its missing parents, so that they survive a power loss.
fn create_durably(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else {
        return Ok(());
    };
    create_durably(parent)?;
    modes::create_directory(directory, PRIVATE_DIRECTORY)?;
    platform::sync_directory(parent)
}
