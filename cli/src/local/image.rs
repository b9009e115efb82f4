//! Builds a single-layer OCI image layout from a local executable, without a registry or external tools (image-spec,
//! `image-layout.md`).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proffer_files::atomic::write_atomically;
use proffer_files::modes;
use proffer_images::checksum;
use serde_json::{Value, json};

/// Builds an image whose entry point is `program`, and returns its size in bytes. An agent finds the image if `layout`
/// is in its `--image-dir`.
///
/// The program and its shared libraries have the same paths in the image as on this machine.
pub fn pack(program: &Path, layout: &Path) -> io::Result<u64> {
    let blobs = layout.join("blobs/sha256");
    modes::create_directory(&blobs, modes::PUBLIC_DIRECTORY)?;
    let libraries = libraries(program)?;
    let directories: BTreeSet<_> = libraries.iter().filter_map(|library| library.parent()).collect();
    let path = std::env::join_paths(directories).map_err(io::Error::other)?;
    let environment = match path.to_string_lossy() {
        path if path.is_empty() => Vec::new(),
        path => vec![format!("LD_LIBRARY_PATH={path}")],
    };

    let temporary = blobs.join("layer");
    let mut layer = tar::Builder::new(BufWriter::with_capacity(1 << 20, File::create(&temporary)?));
    layer.mode(tar::HeaderMode::Deterministic);
    for file in libraries.iter().map(PathBuf::as_path).chain([program]) {
        layer.append_path_with_name(file, file.strip_prefix("/").unwrap_or(file))?;
    }
    layer.into_inner()?.flush()?;
    let digest = checksum::copy(&mut File::open(&temporary)?, &mut io::sink(), |_| Ok(()))?;
    let size = fs::metadata(&temporary)?.len();
    modes::set(&temporary, modes::PUBLIC_FILE)?;
    fs::rename(temporary, blobs.join(digest.hex()))?;

    let config = json!({
        "architecture": proffer_images::architecture(),
        "os": "linux",
        "config": { "Entrypoint": [program], "Env": environment },
        "rootfs": { "type": "layers", "diff_ids": [digest] },
    });
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": write(&blobs, "application/vnd.oci.image.config.v1+json", &config)?,
        "layers": [{ "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": digest, "size": size }],
    });
    let manifest = write(&blobs, "application/vnd.oci.image.manifest.v1+json", &manifest)?;
    let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
    write_atomically(&layout.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#)?;
    write_atomically(&layout.join("index.json"), index.to_string())?;
    Ok(size)
}

/// Returns a program's shared libraries and loader; none for a static program.
fn libraries(program: &Path) -> io::Result<BTreeSet<PathBuf>> {
    // With this variable, the dynamic loader lists the libraries and does not run the program. A static program ignores
    // it, and only prints its version.
    let output = Command::new(program)
        .arg("--version")
        .env("LD_TRACE_LOADED_OBJECTS", "1")
        .stdin(Stdio::null())
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let paths = text.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(PathBuf::from).collect())
}

/// Writes a JSON blob and returns its OCI descriptor.
fn write(blobs: &Path, kind: &str, document: &Value) -> io::Result<Value> {
    let text = document.to_string();
    let digest = checksum::of(text.as_bytes());
    write_atomically(&blobs.join(digest.hex()), &text)?;
    Ok(json!({ "mediaType": kind, "digest": digest, "size": text.len() }))
}
