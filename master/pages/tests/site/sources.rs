//! Checks that the sources comply with the Content Security Policy, and that assets stay small.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

fn files(folder: &str) -> Vec<(PathBuf, String)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let entries = std::fs::read_dir(folder).expect("the folder is there");
    let paths = entries.map(|entry| entry.expect("the folder can be read").path());
    paths
        .map(|path| (path.clone(), std::fs::read_to_string(&path).expect("a source is text")))
        .collect()
}

#[test]
fn sources_have_no_scripts_or_styles_within_pages() {
    let sources: Vec<(PathBuf, String)> = files("templates").into_iter().chain(files("static")).collect();
    assert!(sources.len() > 10);
    for (path, text) in &sources {
        for forbidden in [
            " style=",
            "|safe",
            "| safe",
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
            "javascript:",
        ] {
            assert!(!text.contains(forbidden), "{}: {forbidden}", path.display());
        }
    }
    for (path, text) in files("templates") {
        assert!(
            !text.contains("<script>") && !text.contains("<style"),
            "{}",
            path.display()
        );
        for (at, _) in text.match_indices(" on") {
            let name: String = text[at + 3..].chars().take_while(char::is_ascii_lowercase).collect();
            assert!(
                !text[at + 3 + name.len()..].starts_with('='),
                "{}: on{name}=",
                path.display()
            );
        }
    }
}

#[test]
fn what_browsers_load_is_small() {
    let packed = |kind: &str| {
        let mut packer = GzEncoder::new(Vec::new(), Compression::default());
        for name in proffer_pages::assets::names().filter(|name| name.ends_with(kind)) {
            let (_, bytes) = proffer_pages::assets::get(name).expect("it is there");
            packer.write_all(bytes).expect("writing to memory");
        }
        packer.finish().expect("writing to memory").len()
    };
    assert!(packed(".css") < 6 << 10, "{} bytes of style sheets", packed(".css"));
    assert!(packed(".js") < 15 << 10, "{} bytes of scripts", packed(".js"));
}
