//! Images loaded from local archives.

use std::path::Path;

use super::fixture::*;
use crate::{ImageRequest, Source, checksum, manifest};

fn write(path: &Path, bytes: impl AsRef<[u8]>) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, bytes).unwrap();
}

fn test() -> TestStore {
    TestStore::with(|settings| settings.local = Some(settings.directory.with_extension("images")))
}

#[test]
fn an_archive_of_docker_save_is_found_by_its_name() {
    if !is_root() {
        return;
    }
    let test = test();
    let layer = tar(&[file("a", "from an archive")]);
    let digest = checksum::of(&layer);
    let config = format!(
        r#"{{"os": "linux", "config": {{"Cmd": ["/a"]}}, "rootfs": {{"diff_ids": ["{digest}", "{digest}"]}}}}"#
    );
    let saved = r#"[{"Config": "c.json", "RepoTags": ["other:1"], "Layers": []},
        {"Config": "c.json", "RepoTags": ["docker.io/team/app:1"], "Layers": ["one/layer.tar", "two/layer.tar"]}]"#;
    let mut inner = file("one/layer.tar", "");
    inner.content = layer;
    let archive = tar(&[
        inner,
        link("two/layer.tar", ::tar::EntryType::Symlink, "../one/layer.tar"),
        file("c.json", &config),
        file("manifest.json", saved),
    ]);
    let path = test.settings.local.clone().unwrap().join("team/app:1.tar");
    write(&path, &archive);
    let pulled = test.get("team/app:1").unwrap();
    assert_eq!(Mounted::new(&pulled.image).read("a"), "from an archive");
    assert_eq!(test.get("team/app:1").unwrap().image.id(), pulled.image.id());
    write(&path, gzip(&archive));
    let error = test.get("team/app:1").unwrap_err();
    assert!(
        error.contains("compressed archives are not supported") && error.contains("app:1.tar"),
        "{error}"
    );
}

#[test]
fn a_layout_may_hold_several_images() {
    if !is_root() {
        return;
    }
    let test = test();
    let layout = test.settings.local.clone().unwrap().join("team/app");
    let mut content = Content::default();
    let one = content.image("one", &[tar(&[file("a", "1")])], "{}");
    let two = content.image("two", &[tar(&[file("a", "2")])], "{}");
    for (name, bytes) in &content.0 {
        if let Some((_, hex)) = name.split_once("sha256:") {
            write(&layout.join("blobs/sha256").join(hex), bytes);
        }
    }
    let entry = |digest: &str, tag: &str| {
        format!(r#"{{"digest": "{digest}", "annotations": {{"org.opencontainers.image.ref.name": "{tag}"}}}}"#)
    };
    let index = format!(r#"{{"manifests": [{}, {}]}}"#, entry(&one, "one"), entry(&two, "two"));
    write(&layout.join("index.json"), index);
    for (tag, text) in [("one", "1"), ("two", "2")] {
        let pulled = test.get(&format!("team/app:{tag}")).unwrap();
        assert_eq!(Mounted::new(&pulled.image).read("a"), text);
    }
    assert!(
        test.get("team/app:three")
            .unwrap_err()
            .contains("none with the tag three")
    );

    // A digest still selects the cached image after its tag has moved.
    write(
        &layout.join("index.json"),
        format!(r#"{{"manifests": [{}]}}"#, entry(&two, "one")),
    );
    let pinned = format!("team/app:one@{one}");
    assert_eq!(test.get(&pinned).unwrap().digest, one);
    assert_eq!(test.get("team/app:one").unwrap().digest, two);
    assert_eq!(Mounted::new(&test.get(&pinned).unwrap().image).read("a"), "1");
}

#[test]
fn an_application_container_image_lies_on_its_dependencies() {
    if !is_root() {
        return;
    }
    let test = test();
    let directory = test.settings.local.clone().unwrap();
    let aci = |manifest: &str, entries: &[Entry]| {
        let mut all = vec![file("manifest", manifest), super::fixture::directory("rootfs", 0o755)];
        all.extend_from_slice(entries);
        gzip(&tar(&all))
    };
    let path = |name: &str| directory.join(format!("example.com/{name}-linux-{}.aci", manifest::architecture()));
    let base = r#"{"acKind": "ImageManifest", "name": "example.com/base"}"#;
    write(
        &path("base-1.0"),
        aci(base, &[file("rootfs/a", "base"), file("rootfs/b", "base")]),
    );
    let app = r#"{"acKind": "ImageManifest", "name": "example.com/app",
        "dependencies": [{"imageName": "example.com/base", "labels": [{"name": "version", "value": "1.0"}]}],
        "app": {"exec": ["/a", "x"], "user": "1", "group": "2", "environment": [{"name": "A", "value": "1"}]}}"#;
    let app = aci(
        app,
        &[
            file("rootfs/b", "app"),
            link("rootfs/c", ::tar::EntryType::Link, "rootfs/b"),
        ],
    );
    write(&path("app-latest"), &app);
    let ask = |name: &str| {
        let order = ImageRequest {
            source: Source::Appc(name.into(), None),
            ..order("x")
        };
        test.store.get(&order, "", &|| true, &mut |_| {})
    };
    let server = Server::start(Content::default(), move |_, _, _| reply("200 OK", &app));
    for name in [
        "example.com/app".to_owned(),
        format!("http://{}/app.aci", server.address),
    ] {
        let pulled = ask(&name).unwrap();
        let image = Mounted::new(&pulled.image);
        assert_eq!(
            [image.read("a"), image.read("b"), image.read("c")],
            ["base", "app", "app"]
        );
        let config = pulled.image.config();
        assert_eq!((config.user.as_str(), config.entrypoint.len()), ("1:2", 2));
        assert_eq!(config.environment, ["A=1"]);
    }
    assert!(ask("../../etc/passwd").unwrap_err().contains("invalid AppC image name"));
    assert!(ask("example.com/absent").unwrap_err().contains("absent-latest-linux"));
}
