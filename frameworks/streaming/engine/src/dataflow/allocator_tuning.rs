//! Allocator tuning that keeps freed batch memory in the process.

use std::hint::black_box;

/// The size of the block to free. glibc adopts it as its mmap threshold, and keeps up to twice as much unused at the
/// top of a heap.
const BLOCK_BYTES: usize = 8 << 20;

/// Raises glibc's dynamic mmap and trim thresholds.
///
/// By default, glibc returns free memory at the top of a heap to the kernel once it exceeds 128 KiB. That happens for
/// every batch, and the kernel must then zero the pages again, which takes three quarters of the time of a job that
/// only moves rows. When a mapped block is freed, glibc serves blocks of that size from the heap from then on, and
/// keeps twice as much there (`M_TRIM_THRESHOLD` in mallopt(3)). So this frees one untouched block. It is harmless for
/// other allocators.
pub(super) fn raise_trim_threshold() {
    drop(black_box(Vec::<u8>::with_capacity(BLOCK_BYTES)));
}
