//! PEM encoding (RFC 7468). Decoding is left to `rustls`. This is not released API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The bytes that fill a line of 64 characters.
const LINE_BYTES: usize = 48;

/// Returns one block, with a label such as `CERTIFICATE`.
pub fn encode(label: &str, der: &[u8]) -> String {
    let lines = der.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n");
    let lines: String = lines.collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
