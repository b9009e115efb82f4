//! The static assets: style sheet, scripts and icon. They are compiled into the binary, and their URLs contain a
//! content hash.

use std::sync::LazyLock;

/// An asset's name, media type and content.
type Asset = (&'static str, &'static str, &'static [u8]);

const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

static ASSETS: [Asset; 8] = [
    ("proffer.css", STYLE, include_bytes!("../static/proffer.css")),
    ("icon.svg", "image/svg+xml", include_bytes!("../static/icon.svg")),
    ("main.js", SCRIPT, include_bytes!("../static/main.js")),
    ("live.js", SCRIPT, include_bytes!("../static/live.js")),
    ("morph.js", SCRIPT, include_bytes!("../static/morph.js")),
    ("dialog.js", SCRIPT, include_bytes!("../static/dialog.js")),
    ("map.js", SCRIPT, include_bytes!("../static/map.js")),
    ("log.js", SCRIPT, include_bytes!("../static/log.js")),
];

/// The FNV-1a hash of all assets.
static HASH: LazyLock<String> = LazyLock::new(|| {
    let bytes = ASSETS
        .iter()
        .flat_map(|(name, _, bytes)| name.bytes().chain(bytes.iter().copied()));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
});

/// Returns the content hash, which identifies this version of the assets.
pub fn hash() -> &'static str {
    &HASH
}

/// Returns an asset's media type and content.
pub fn get(name: &str) -> Option<(&'static str, &'static [u8])> {
    let found = ASSETS.iter().find(|(candidate, ..)| *candidate == name);
    found.map(|(_, media_type, bytes)| (*media_type, *bytes))
}

/// Returns the names of all assets.
pub fn names() -> impl Iterator<Item = &'static str> {
    ASSETS.iter().map(|(name, ..)| *name)
}
