//! A pool of sandbox disk images that are formatted and mounted, but not yet attached to any directory. Creating an
//! image takes about 15 ms, mostly waiting in the kernel; taking one from the pool takes 0.1 ms.
//!
//! The pool has one *bucket* of ready images for each recently requested size, and a thread refills the buckets. The
//! pool does not outlive the agent: the kernel releases unattached mounts, and the files are removed at the next start
//! at the latest.
//!
//! The kernel serializes the creation and removal of files in a directory, and each such operation takes about a
//! millisecond in a large directory. The pool therefore has its own directory, and a launch creates a file there only
//! if its bucket is empty.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, move_mount};

use super::loop_mount::MountDurability;
use super::sizing::ImageSize;
use super::template::Template;
use super::{loop_mount, sizing};

/// The number of most recently used sizes that have a bucket.
const BUCKETS_MAX: usize = 4;
/// A bucket holds one ready image for each request so far, up to this number.
const READY_MAX: usize = 8;
/// The delay before a taken image is replaced.
const REFILL_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct ImagePool {
    shared: Arc<Shared>,
    /// Started on first use.
    filler: Mutex<Option<PoolFiller>>,
}

#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    created: AtomicU64,
    /// Least recently used first.
    buckets: Mutex<Vec<Bucket>>,
}

#[derive(Debug)]
struct Bucket {
    size: ImageSize,
    template: Option<Arc<Template>>,
    requested: usize,
    ready: Vec<PooledImage>,
}

#[derive(Debug)]
struct PoolFiller {
    requests: mpsc::Sender<(ImageSize, PooledImage)>,
    thread: JoinHandle<()>,
}

impl ImagePool {
    /// `directory` must exist before the first image is taken.
    pub(super) fn new(directory: PathBuf) -> Self {
        let shared = Shared {
            directory,
            created: AtomicU64::default(),
            buckets: Mutex::default(),
        };
        ImagePool {
            shared: Arc::new(shared),
            filler: Mutex::default(),
        }
    }

    pub(super) fn directory(&self) -> &PathBuf {
        &self.shared.directory
    }

    /// Takes an image, or creates one if none is ready. Pass it to [`ImagePool::refill`] once it is in use.
    pub(super) fn take(&self, size: ImageSize) -> io::Result<PooledImage> {
        let (ready, template, _evicted) = self.shared.take_from_bucket(size);
        ready.map_or_else(|| self.shared.prepare(size, template), Ok)
    }

    /// Schedules the creation of a replacement for the image `used`, and the removal of that image's file name from the
    /// pool's directory.
    pub(super) fn refill(&self, size: ImageSize, used: PooledImage) {
        let mut filler = self.filler.lock();
        if filler.is_none() {
            let (requests, incoming) = mpsc::channel();
            let shared = Arc::clone(&self.shared);
            let thread = std::thread::Builder::new().name("disk-stock".into()).spawn(move || {
                let mut next = incoming.recv().ok();
                while let Some((size, used)) = next {
                    // Waits briefly, so that the refill does not compete for the CPU with the launch that took the
                    // image. Another request ends the wait.
                    let next_request = incoming.recv_timeout(REFILL_DELAY);
                    drop(used);
                    shared.fill(size);
                    next = next_request.or_else(|_| incoming.recv()).ok();
                }
            });
            match thread {
                Ok(thread) => *filler = Some(PoolFiller { requests, thread }),
                Err(error) => tracing::debug!(%error, "failed to start the thread that refills the disk image pool"),
            }
        }
        if let Some(filler) = &*filler {
            let _ = filler.requests.send((size, used));
        }
    }
}

impl Drop for ImagePool {
    fn drop(&mut self) {
        // Dropping the buckets removes their images.
        self.shared.buckets.lock().clear();
        let filler = self.filler.get_mut();
        if let Some(PoolFiller { requests, thread }) = filler.take() {
            drop(requests);
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Returns a ready image, the template, and an evicted bucket. Dropping a bucket is slow, so the caller drops it
    /// without the lock.
    fn take_from_bucket(&self, size: ImageSize) -> (Option<PooledImage>, Option<Arc<Template>>, Option<Bucket>) {
        let mut buckets = self.buckets.lock();
        let mut bucket = match buckets.iter().position(|bucket| bucket.size == size) {
            Some(index) => buckets.remove(index),
            None => Bucket {
                size,
                template: None,
                requested: 0,
                ready: Vec::new(),
            },
        };
        bucket.requested = (bucket.requested + 1).min(READY_MAX);
        let available = (bucket.ready.pop(), bucket.template.clone());
        buckets.push(bucket);
        let evicted = (buckets.len() > BUCKETS_MAX).then(|| buckets.remove(0));
        (available.0, available.1, evicted)
    }

    /// Creates an image, and caches its template.
    fn prepare(&self, size: ImageSize, template: Option<Arc<Template>>) -> io::Result<PooledImage> {
        let number = self.created.fetch_add(1, Ordering::Relaxed);
        let image = TemporaryFile(self.directory.join(format!("stock.{number}")));
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&image.0)?;
        match template {
            Some(template) => template.write(&file)?,
            None => {
                size.format(&file, &image.0)?;
                if let Some(template) = Template::read(&file)? {
                    self.cache_template(size, template);
                }
            }
        }
        let (mount, device) = loop_mount::detached(&file, MountDurability::Volatile)?;
        sizing::limit(mount.as_fd(), device, size.0.bytes)?;
        Ok(PooledImage { mount, image })
    }

    fn cache_template(&self, size: ImageSize, template: Template) {
        let mut buckets = self.buckets.lock();
        if let Some(bucket) = buckets.iter_mut().find(|bucket| bucket.size == size) {
            bucket.template = Some(Arc::new(template));
        }
    }

    /// Fills a bucket, unless it was evicted.
    fn fill(&self, size: ImageSize) {
        loop {
            let template = {
                let mut buckets = self.buckets.lock();
                let bucket = buckets.iter_mut().find(|bucket| bucket.size == size);
                match bucket.filter(|bucket| bucket.ready.len() < bucket.requested) {
                    Some(bucket) => bucket.template.clone(),
                    None => return,
                }
            };
            let prepared = match self.prepare(size, template) {
                Ok(prepared) => prepared,
                // The next launch reports the error.
                Err(error) => return tracing::debug!(%error, "failed to refill the disk image pool"),
            };
            let mut buckets = self.buckets.lock();
            match buckets.iter_mut().find(|bucket| bucket.size == size) {
                Some(bucket) => bucket.ready.push(prepared),
                None => {
                    drop(buckets);
                    drop(prepared);
                }
            }
        }
    }
}

/// A formatted image with a detached mount. Dropping it removes both, except for links and attached mounts.
#[derive(Debug)]
pub(super) struct PooledImage {
    mount: OwnedFd,
    image: TemporaryFile,
}

impl PooledImage {
    /// Hard-links the image to a new path on the same file system.
    pub(super) fn link_to(&self, image: &Path) -> io::Result<()> {
        std::fs::hard_link(&self.image.0, image)
    }

    /// Mounts it at a directory.
    pub(super) fn attach(&self, directory: &Path) -> io::Result<()> {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        Ok(move_mount(&self.mount, c"", CWD, directory, flags)?)
    }
}

#[derive(Debug)]
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            tracing::debug!(image = %self.0.display(), %error, "failed to remove a pooled disk image");
        }
    }
}
