//! Entry points for the targets in `tests/fuzz`.

use std::io;
use std::path::Path;

use crate::layer::{self, IdRange, PullBudget};
use crate::layer_stack::LayerStack;

/// Unpacks a tar archive as the only layer of an image.
pub fn unpack_layer(archive: &[u8], directory: &Path, ids: IdRange, bytes_max: u64) -> io::Result<()> {
    layer::unpack(archive, directory, None, Some(ids), &PullBudget::new(bytes_max))?.finish(&LayerStack(Vec::new()))
}
