//! Allocator tuning that keeps freed batch memory in the process.

use std::hint::black_box;

/// The size of the block that [`raise_trim_threshold`] allocates and frees.
const BLOCK_BYTES: usize = 8 << 20;

/// Raises glibc's dynamic mmap and trim thresholds.
///
/// By default, glibc returns free memory at the top of a heap to the kernel once it exceeds 128 KiB. That happens for
/// every batch, and the kernel must then zero the pages again, which takes three quarters of the time of a job that
/// only moves rows. When a block from mmap is freed, glibc raises its mmap threshold to that block's size, and keeps
/// twice as much free memory in a heap (`M_TRIM_THRESHOLD` in mallopt(3)). So this function allocates and frees one
/// large block. That is harmless for other allocators.
pub(super) fn raise_trim_threshold() {
    drop(black_box(Vec::<u8>::with_capacity(BLOCK_BYTES)));
}
