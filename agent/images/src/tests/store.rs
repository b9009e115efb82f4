//! Caching, sharing and eviction of images.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::fixture::*;
use crate::ImageRequest;

#[test]
fn concurrent_requests_share_one_pull() {
    if !is_root() {
        return;
    }
    let (server, test) = (Server::of(small("a")), TestStore::new());
    let name = format!("{}/test:1", server.address);
    std::thread::scope(|scope| {
        for nth in 0..20 {
            let (test, name) = (&test, &name);
            scope.spawn(move || {
                // Half of the callers cancel.
                let got = test.store.get(&order(name), "", &|| nth % 2 == 0, &mut |_| {});
                assert!(got.is_ok() || nth % 2 == 1);
            });
        }
    });
    assert_eq!((server.count("/manifests/"), server.count("/blobs/")), (1, 2));
    assert_eq!(test.store.metrics().images, 1);
}

#[test]
fn a_pull_without_waiters_is_cancelled() {
    if !is_root() {
        return;
    }
    let server = Server::start(small("a"), |path, _, reply| Reply {
        hold: path.contains("/blobs/"),
        cut: path.contains("/blobs/").then_some(10),
        ..reply
    });
    let (test, wanted) = (TestStore::new(), AtomicBool::new(true));
    let name = order(&format!("{}/test:1", server.address));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            test.store
                .get(&name, "", &|| wanted.load(Ordering::Relaxed), &mut |_| {})
        });
        while server.count("/blobs/") == 0 {
            std::thread::yield_now();
        }
        wanted.store(false, Ordering::Relaxed);
        assert!(waiting.join().unwrap().unwrap_err().contains("cancelled"));
    });
    while test.store.metrics().failed == 0 {
        std::thread::yield_now();
    }
    assert_eq!(test.layers(), [""; 0]);
}

#[test]
fn a_tag_that_moved_is_noticed_when_asked_for() {
    if !is_root() {
        return;
    }
    let (old, mut test) = (Server::of(small("old")), TestStore::new());
    let name = format!("{}/test:1", old.address);
    let read = |pulled: crate::Pulled| Mounted::new(&pulled.image).read("a");
    let newest = ImageRequest {
        cached: false,
        ..order(&name)
    };
    let first = test.get(&name).unwrap();
    assert_eq!(first.image.config().command, ["/a"]);
    assert_eq!(first.image.config().user, "33");
    assert!(test.store.cached(&order(&name)).is_some() && test.store.cached(&newest).is_none());
    let again = test.store.get(&newest, "", &|| true, &mut |_| {}).unwrap();
    let heads = old.heads().len();
    assert_eq!(
        (again.digest, old.count("get /v2/test/manifests/")),
        (first.digest.clone(), 1),
        "HEAD is enough"
    );
    drop(first.image);
    drop(again.image);
    let pinned = test.get(&format!("{name}@{}", first.digest)).unwrap();
    assert_eq!(
        (pinned.digest, old.heads().len()),
        (first.digest, heads),
        "what the tag stands for is known"
    );
    drop(pinned.image);
    drop(old);
    // The registry is down, so the cached image is used.
    let mut said = String::new();
    let kept = test
        .store
        .get(&newest, "", &|| true, &mut |text| said.push_str(text))
        .unwrap();
    assert!(said.contains("using the cached image"), "{said}");
    assert_eq!(read(kept), "old");
    test.restart();
    assert_eq!(read(test.get(&name).unwrap()), "old");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    drop(listener);
    let moved = Server::of(small("new"));
    let renamed = std::fs::read_to_string(test.settings.directory.join("names.json")).unwrap();
    let address = name.split('/').next().unwrap();
    std::fs::write(
        test.settings.directory.join("names.json"),
        renamed.replace(address, &moved.address),
    )
    .unwrap();
    test.restart();
    let name = format!("{}/test:1", moved.address);
    assert_eq!(read(test.get(&name).unwrap()), "old");
    let newest = ImageRequest {
        cached: false,
        ..order(&name)
    };
    assert_eq!(read(test.store.get(&newest, "", &|| true, &mut |_| {}).unwrap()), "new");
    assert_eq!(read(test.get(&name).unwrap()), "new");
}

#[test]
fn only_unused_images_are_removed() {
    if !is_root() {
        return;
    }
    let mut content = Content::default();
    let shared = tar(&[file("shared", "x")]);
    content.image("1", &[shared.clone(), tar(&[file("a", "1")])], "{}");
    content.image("2", &[shared, tar(&[file("a", "2")])], "{}");
    let (server, test) = (Server::of(content), TestStore::new());
    let name = |tag: u32| format!("{}/test:{tag}", server.address);
    let used = test.get(&name(1)).unwrap();
    drop(test.get(&name(2)).unwrap());
    assert_eq!(test.layers().len(), 3);
    assert_eq!(
        test.store
            .sweep(&|unused, _| unused < Duration::from_secs(3600))
            .unwrap(),
        0
    );
    let excluded = name(2);
    assert_eq!(
        test.store
            .sweep(&|_, names| names.contains(&excluded.as_str()))
            .unwrap(),
        0
    );
    assert_eq!(test.store.sweep(&|_, _| false).unwrap(), 1);
    assert_eq!(test.layers().len(), 2);
    assert_eq!(Mounted::new(&used.image).read("a"), "1");
    drop(used);
    assert_eq!(test.store.sweep(&|_, _| false).unwrap(), 1);
    assert_eq!((test.layers().len(), test.store.metrics().images), (0, 0));
    assert!(test.get(&name(2)).is_ok());
}

#[test]
fn a_restart_keeps_complete_images() {
    if !is_root() {
        return;
    }
    let (server, mut test) = (Server::of(small("a")), TestStore::new());
    let name = format!("{}/test:1", server.address);
    let id = test.get(&name).unwrap().image.id().to_owned();
    let layers = test.settings.directory.join("layers");
    let written = layers.join(format!("{}.written", test.layers()[0]));
    while !written.exists() {
        std::thread::yield_now();
    }
    for left in ["7.making", "8.going"] {
        std::fs::create_dir(layers.join(left)).unwrap();
    }
    // After a reboot only synced layers are kept.
    test.settings.boot_id = "another".into();
    test.restart();
    assert_eq!(test.layers().len(), 1);
    assert!(test.store.find(&id).is_some());
    std::fs::remove_file(written).unwrap();
    test.settings.boot_id = "a third".into();
    test.restart();
    assert_eq!((test.layers().len(), test.store.metrics().images), (0, 0));
    assert_eq!(test.store.find(&id).map(|image| image.id().to_owned()), None);
    test.get(&name).unwrap();
}

#[test]
fn a_container_makes_only_the_places_that_its_image_hides() {
    if !is_root() {
        return;
    }
    let mut content = Content::default();
    content.image("1", &[tar(&[file("a", "a")]), tar(&[file(".wh.tmp", "")])], "{}");
    let (server, test) = (Server::of(content), TestStore::new());
    let image = test.get(&format!("{}/test:1", server.address)).unwrap().image;
    let (directory, layers) = image.layers();
    let layers = layers
        .chain([image.mount_point_layer()])
        .map(|name| directory.join(name));
    let own = test.settings.directory.with_file_name("own");
    let upper = crate::WritableLayer::new(&own, layers, test.settings.ids);
    upper.create().unwrap();
    upper.create_mount_points("/".as_ref()).unwrap();
    let made = std::fs::read_dir(own.join("upper")).unwrap();
    assert_eq!(
        made.map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>(),
        ["tmp"]
    );
}
