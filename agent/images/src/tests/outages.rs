//! Outages of a registry, its token server and a credential helper, with and without a cached image.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use super::fixture::*;
use crate::ImageRequest;

/// A token-based registry with injectable failures.
struct Flaky {
    server: Server,
    /// The path fragment to match, the number of failures left, and the response.
    fault: Arc<Mutex<(&'static str, usize, Reply)>>,
}

impl Flaky {
    fn start() -> Self {
        let fault = Arc::new(Mutex::new(("", 0, Reply::default())));
        let (shared, generation) = (Arc::clone(&fault), AtomicUsize::new(0));
        let server = Server::start(small("a"), move |path, head, usual| {
            let token = format!("t{}x", generation.load(Relaxed));
            if !path.starts_with("/token") && !head.contains(&format!("bearer {token}")) {
                return challenge(head);
            }
            let (part, left, failure) = &mut *shared.lock().unwrap();
            if path.contains(*part) && *left > 0 {
                *left -= 1;
                // Tokens expire while the client waits.
                generation.fetch_add(1, Relaxed);
                return failure.clone();
            }
            match path.starts_with("/token") {
                true => reply("200 OK", format!(r#"{{"token": "{token}"}}"#).as_bytes()),
                false => usual,
            }
        });
        Flaky { server, fault }
    }

    fn fail(&self, part: &'static str, times: usize, failure: Reply) {
        *self.fault.lock().unwrap() = (part, times, failure);
    }

    fn name(&self) -> String {
        format!("{}/test:1", self.server.address)
    }
}

fn broken_body() -> Reply {
    Reply {
        cut: Some(1),
        ..reply("200 OK", b"{}")
    }
}

fn newest(name: &str) -> ImageRequest {
    ImageRequest {
        cached: false,
        ..order(name)
    }
}

#[test]
fn every_request_of_a_first_pull_is_retried_with_a_fresh_token() {
    if !is_root() {
        return;
    }
    let busy = ["503 Unavailable\r\nRetry-After: 0", "429 Too Many\r\nRetry-After: 0"].map(|head| reply(head, b""));
    for part in ["/token", "/manifests/", "/blobs/"] {
        for failure in busy.iter().cloned().chain([broken_body()]) {
            let registry = Flaky::start();
            registry.fail(part, 2, failure);
            let (pulled, log) = TestStore::new().get_with_log(&order(&registry.name()));
            assert!(pulled.is_ok() && log.contains("; retrying"), "{part}: {pulled:?} {log}");
        }
    }
}

#[test]
fn the_image_on_disk_is_used_unless_the_registry_itself_refuses_it() {
    if !is_root() {
        return;
    }
    let registry = Flaky::start();
    let mut test = TestStore::with(|settings| settings.retry_timeout = std::time::Duration::from_secs(3600));
    let digest = test.get(&registry.name()).unwrap().digest;
    for (part, failure, is_used) in [
        ("/token", reply("503 Unavailable", b""), true),
        ("/token", reply("200 OK", b"<html>maintenance</html>"), true),
        ("/token", broken_body(), true),
        ("/manifests/", reply("429 Too Many\r\nRetry-After: 340", b""), true),
        ("/manifests/", reply("400 Bad Request", b""), true),
        ("/manifests/", reply("404 Not Found", b""), false),
        ("/token", reply("401 Unauthorized", b""), false),
    ] {
        registry.fail(part, usize::MAX, failure);
        let (pulled, log) = test.get_with_log(&newest(&registry.name()));
        assert_eq!(
            pulled.ok().map(|pulled| pulled.digest),
            is_used.then(|| digest.clone()),
            "{log}"
        );
        assert_eq!(log.contains("using the cached image"), is_used, "{log}");
    }
    registry.fail("", 0, Reply::default());
    let config = test.settings.directory.with_extension("json");
    std::fs::write(&config, r#"{"credsStore": "not-installed"}"#).unwrap();
    test.settings.docker_config = Some(config);
    test.restart();
    let (pulled, log) = test.get_with_log(&newest(&registry.name()));
    assert!(
        pulled.is_ok() && log.contains("docker-credential-not-installed"),
        "{log}"
    );
}

#[test]
fn a_digest_on_disk_needs_no_registry_after_its_tag_has_moved() {
    if !is_root() {
        return;
    }
    let mut content = small("old");
    let new = content.image("2", &[tar(&[file("a", "new")])], "{}");
    let (moved, asked) = (content.0["manifests/2"].clone(), AtomicUsize::new(0));
    let server = Server::start(content, move |path, _, usual| {
        match path.ends_with("/manifests/1") && asked.fetch_add(1, Relaxed) > 0 {
            true => reply("200 OK", &moved),
            false => usual,
        }
    });
    let (test, repository) = (TestStore::new(), format!("{}/test", server.address));
    let name = format!("{repository}:1");
    let old = test.get(&name).unwrap().digest;
    assert_eq!(test.get_with_log(&newest(&name)).0.unwrap().digest, new);
    drop(server);
    for (name, text) in [(format!("{name}@{old}"), "old"), (format!("{repository}@{new}"), "new")] {
        assert_eq!(Mounted::new(&test.get(&name).unwrap().image).read("a"), text);
    }
    assert!(
        test.store
            .cached(&order(&format!("{repository}-other@{new}")))
            .is_none()
    );
}
