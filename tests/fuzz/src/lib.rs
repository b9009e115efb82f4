//! Helpers that the fuzz targets share. See `docs/contributing/fuzzing.md`.

pub mod archive;
pub mod rows;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

/// Returns the empty directory that `run` provides. Fails outside its sandbox.
pub fn scratch() -> PathBuf {
    let directory = env::var_os("PROFFER_FUZZ_SCRATCH");
    directory.expect("start the target with tests/fuzz/run").into()
}

/// Writes the seed corpus and the dictionary, which libFuzzer reads after the target's `init`.
pub fn prepare(seeds: impl IntoIterator<Item = Vec<u8>>, words: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    let directory = scratch().join("seeds");
    fs::create_dir(&directory).unwrap();
    for (index, seed) in seeds.into_iter().enumerate() {
        fs::write(directory.join(index.to_string()), seed).unwrap();
    }
    let mut dictionary = String::new();
    for word in words {
        // libFuzzer's limit on a word is 64 bytes.
        let escaped = word.as_ref().iter().take(64).map(|byte| format!("\\x{byte:02x}"));
        writeln!(dictionary, "\"{}\"", escaped.collect::<String>()).unwrap();
    }
    fs::write(scratch().join("dictionary"), dictionary).unwrap();
}

/// The unread part of an input. It yields zeros after its end, so that every input is valid.
#[derive(Debug)]
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    /// Reads two bytes as a little-endian number.
    pub fn number(&mut self) -> usize {
        u16::from_le_bytes([self.byte(), self.byte()]).into()
    }

    pub fn choose<'b, T>(&mut self, choices: &'b [T]) -> &'b T {
        &choices[usize::from(self.byte()) % choices.len()]
    }

    /// Reads up to the next [`SEPARATOR`]. Unlike a length prefix, a separator stays valid when a mutation inserts or
    /// removes bytes.
    pub fn field(&mut self) -> &'a [u8] {
        let length = self.0.windows(2).position(|pair| pair == SEPARATOR);
        let (field, rest) = self.0.split_at(length.unwrap_or(self.0.len()));
        self.0 = rest.get(SEPARATOR.len()..).unwrap_or_default();
        field
    }

    /// Reads all remaining fields.
    pub fn fields(mut self) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || (!self.is_empty()).then(|| self.field()))
    }
}

/// The end of a field.
pub const SEPARATOR: &[u8] = b"\xf5\xf6";

/// Builds a seed from its leading bytes and its fields.
pub fn seed(head: &[u8], fields: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let fields = fields.iter().flat_map(|field| [field.as_ref(), SEPARATOR]);
    std::iter::once(head).chain(fields).flatten().copied().collect()
}

/// Splits a list of dictionary words at spaces, and adds the [`SEPARATOR`].
pub fn words(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let words = list.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    words.chain([SEPARATOR])
}
