//! Faulty registries and images.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::fixture::*;
use crate::checksum;

/// Returns an image with one large layer, and that layer's path.
fn large() -> (Content, String) {
    let bytes: Vec<u8> = (0..400_000_u32)
        .flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes())
        .collect();
    let big = Entry {
        content: bytes,
        ..file("big", "")
    };
    let (archive, mut content) = (tar(&[big]), Content::default());
    content.image("1", std::slice::from_ref(&archive), "{}");
    (content, format!("/v2/test/blobs/{}", checksum::of(&gzip(&archive))))
}

#[test]
fn a_pull_resumes_after_a_broken_connection() {
    if !is_root() {
        return;
    }
    for has_ranges in [true, false] {
        let (content, layer) = large();
        let breaks = AtomicUsize::new(0);
        let server = Server::start(content, move |path, head, mut reply| {
            if path != layer {
                return reply;
            }
            let from = head
                .split("range: bytes=")
                .nth(1)
                .and_then(|rest| rest.split('-').next()?.parse::<usize>().ok());
            if let Some(from) = from.filter(|_| has_ranges) {
                let all = reply.body.len();
                reply.head = format!("206 Partial Content\r\nContent-Range: bytes {from}-{}/{all}", all - 1);
                reply.body.drain(..from);
            }
            let nth = breaks.fetch_add(1, Ordering::Relaxed);
            reply.cut = (nth < 3).then_some(300_000 * (nth + 1));
            reply
        });
        let test = TestStore::new();
        let pulled = test.get(&format!("{}/test:1", server.address)).unwrap();
        assert_eq!(
            Mounted::new(&pulled.image).path("big").metadata().unwrap().len(),
            1_600_000
        );
        let asked = if has_ranges { 4 } else { 5 };
        assert_eq!(server.count("/blobs/"), asked, "with the configuration");
    }
}

#[test]
fn a_corrupt_layer_is_tried_twice_and_reported() {
    if !is_root() {
        return;
    }
    type Change = fn(&mut Reply);
    let cases: [(Change, &str); 4] = [
        (|reply| reply.body[1000] ^= 1, "does not match its digest"),
        (|reply| reply.body.extend(b"rubbish"), "that the manifest declares"),
        (|reply| reply.body.truncate(1000), "closed after 1000 bytes"),
        (|reply| *reply = super::fixture::reply("404 Not Found", b""), "no such"),
    ];
    for (change, says) in cases {
        let (content, layer) = large();
        let server = Server::start(content, move |path, _, mut reply| {
            if path == layer {
                change(&mut reply);
            }
            reply
        });
        let test = TestStore::new();
        let error = test.get(&format!("{}/test:1", server.address)).unwrap_err();
        assert!(error.contains("layer 1 of 1") && error.contains(says), "{error}");
        assert_eq!(test.layers(), [""; 0]);
    }
    // The image config has the digest of the uncompressed archive.
    let mut content = Content::default();
    content.image_of("1", &[(gzip(&tar(&[file("a", "a")])), tar(&[]))], "{}");
    let (server, test) = (Server::of(content), TestStore::new());
    let error = test.get(&format!("{}/test:1", server.address)).unwrap_err();
    assert!(
        error.contains("does not match the digest in the image configuration"),
        "{error}"
    );
    assert_eq!(test.layers(), [""; 0]);
}

#[test]
fn a_layer_that_grows_without_end_is_stopped() {
    if !is_root() {
        return;
    }
    let big = Entry {
        content: vec![0; 64 << 20],
        ..file("zeros", "")
    };
    let mut content = Content::default();
    content.image("1", &[tar(&[big])], "{}");
    let server = Server::of(content);
    let test = TestStore::with(|settings| settings.bytes_max = 1 << 20);
    let error = test.get(&format!("{}/test:1", server.address)).unwrap_err();
    assert!(error.contains("--image-bytes-max"), "{error}");
    assert_eq!(test.layers(), [""; 0]);
}

#[test]
fn retry_after_of_a_busy_registry_is_honoured() {
    if !is_root() {
        return;
    }
    let date = httpdate::fmt_http_date(std::time::SystemTime::now());
    for busy in [
        "429 Too Many Requests\r\nRetry-After: 0".to_owned(),
        format!("429 Too Many Requests\r\nRetry-After: {date}"),
        "503 Service Unavailable\r\nRetry-After: 0".to_owned(),
    ] {
        let (content, _) = large();
        let asked = AtomicUsize::new(0);
        let server = Server::start(content, move |_, _, usual| {
            match asked.fetch_add(1, Ordering::Relaxed) {
                0 | 1 => reply(&busy, b""),
                _ => usual,
            }
        });
        TestStore::new().get(&format!("{}/test:1", server.address)).unwrap();
    }
    for seconds in [340, u64::MAX] {
        let server = Server::start(Content::default(), move |_, _, _| {
            reply(&format!("429 Too Many Requests\r\nRetry-After: {seconds}"), b"")
        });
        let error = TestStore::new().get(&format!("{}/test:1", server.address)).unwrap_err();
        let expected = format!(
            "{} is rate-limiting pulls (429, retry after {seconds} s)",
            server.address
        );
        assert_eq!(error, expected);
    }
}

#[test]
fn mirrors_are_asked_first_and_believed_only_by_digest() {
    if !is_root() {
        return;
    }
    let (content, layer) = large();
    let lying = Server::start(content.clone(), move |path, _, mut reply| {
        if path == layer {
            reply.body[1000] ^= 1;
        }
        reply
    });
    let (empty, real) = (Server::of(Content::default()), Server::of(content));
    let dead = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let test = TestStore::with(|settings| {
        let hosts = settings.directory.with_extension("toml");
        let text = format!(
            "[\"{}\"]\nmirrors = [\"http://{dead}\", \"{}\", \"{}\"]\n",
            real.address, empty.address, lying.address
        );
        std::fs::write(&hosts, text).unwrap();
        settings.registries = Some(hosts);
    });
    test.get(&format!("{}/test:1", real.address)).unwrap();
    assert!(empty.count("/manifests/1") > 0 && lying.count("/manifests/1") > 0);
    assert_eq!(
        (real.count("/manifests/"), real.count("/blobs/")),
        (0, 1),
        "only the layer"
    );
}

#[test]
fn a_mirror_may_have_its_path_before_or_after_v2() {
    if !is_root() {
        return;
    }
    for (path, served) in [("cache", "/v2/cache"), ("v2/cache/", "/v2/cache"), ("a/b", "/a/b/v2")] {
        let moved = small("a").0.into_iter();
        let moved = moved.map(|(path, body)| (format!("{served}/test/{path}"), body));
        let (origin, mirror) = (Server::of(Content::default()), Server::of(Content(moved.collect())));
        let test = TestStore::with(|settings| {
            let hosts = settings.directory.with_extension("toml");
            let text = format!("['{}']\nmirrors = ['{}/{path}']", origin.address, mirror.address);
            std::fs::write(&hosts, text).unwrap();
            settings.registries = Some(hosts);
        });
        let (pulled, log) = test.get_with_log(&order(&format!("{}/test:1", origin.address)));
        assert!(pulled.is_ok() && !log.contains("skipping"), "{path}: {log}");
        assert_eq!(origin.heads(), [""; 0]);
    }
}

#[test]
fn unsupported_images_are_reported() {
    let mut content = Content::default();
    let index = r#"{"manifests": [{"digest": "x", "platform": {"os": "linux", "architecture": "mips"}},
        {"digest": "y", "platform": {"os": "unknown", "architecture": "unknown"}}]}"#;
    content.manifest("index", index.as_bytes());
    content.manifest("text", b"hello");
    content.manifest("long", &vec![b' '; 5 << 20]);
    let server = Server::of(content);
    for (tag, says) in [
        ("index", "the image is built for linux/mips, not for linux/"),
        ("text", "invalid manifest"),
        ("long", "larger than"),
        ("absent", "has no such tag"),
    ] {
        let error = TestStore::new()
            .get(&format!("{}/test:{tag}", server.address))
            .unwrap_err();
        assert!(error.contains(says), "{tag}: {error}");
    }
}

#[test]
fn a_silent_registry_is_not_waited_for_for_ever() {
    let server = Server::start(Content::default(), |_, _, reply| Reply {
        hold: true,
        cut: Some(0),
        ..reply
    });
    let test = TestStore::with(|settings| settings.transport.stall_timeout = Duration::from_millis(50));
    let error = test.get(&format!("{}/test:1", server.address)).unwrap_err();
    assert!(error.contains("no such") || error.contains("is unreachable"), "{error}");
}
