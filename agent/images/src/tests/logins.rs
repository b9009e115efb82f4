//! Registry authentication and access to cached images.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::fixture::*;
use crate::ImageRequest;

fn private_content() -> Content {
    let mut content = Content::default();
    let layers: Vec<_> = (0..3).map(|n| tar(&[file(&format!("f{n}"), "secret")])).collect();
    content.image("1", &layers, "{}");
    content
}

/// A registry that only serves the user ada, with tokens that expire after `uses` requests.
fn guarded(uses: usize) -> Server {
    let used = AtomicUsize::new(0);
    Server::start(private_content(), move |path, head, usual| {
        if path.starts_with("/token") {
            assert!(path.contains("service=s&scope=repository:test:pull"), "{path}");
            // ada:secret, lower-cased like the rest of the head.
            return match head.contains("authorization: basic ywrhonnly3jlda==") {
                true => {
                    used.store(0, Ordering::Relaxed);
                    reply("200 OK", br#"{"access_token": "t"}"#)
                }
                false => reply("401 Unauthorized", b""),
            };
        }
        match head.contains("authorization: bearer t") && used.fetch_add(1, Ordering::Relaxed) < uses {
            true => usual,
            false => challenge(head),
        }
    })
}

fn credentials(server: &Server, login: &str) -> Vec<u8> {
    let auth = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, login);
    format!(r#"{{"auths": {{"{}": {{"auth": "{auth}"}}}}}}"#, server.address).into_bytes()
}

#[test]
fn a_token_that_expires_between_layers_is_requested_again() {
    if !is_root() {
        return;
    }
    let server = guarded(3);
    let test = TestStore::with(|settings| {
        let path = settings.directory.with_extension("json");
        std::fs::write(&path, credentials(&server, "ada:secret")).unwrap();
        settings.docker_config = Some(path);
    });
    test.get(&format!("{}/test:1", server.address)).unwrap();
    assert!(server.count("/token") > 1);
}

#[test]
fn images_pulled_with_task_credentials_are_private() {
    if !is_root() {
        return;
    }
    let (server, test) = (guarded(100), TestStore::new());
    let name = format!("{}/test:1", server.address);
    let ask = |login: &str| {
        let order = ImageRequest {
            credentials: Some(credentials(&server, login)),
            ..order(&name)
        };
        test.store.get(&order, "", &|| true, &mut |_| {})
    };
    let pulled = ask("ada:secret").unwrap();
    let before = server.count("/blobs/");
    assert_eq!(ask("ada:secret").unwrap().image.id(), pulled.image.id());
    assert_eq!(server.count("/blobs/"), before, "it is here");
    let error = test.get(&name).unwrap_err();
    assert!(error.contains("has no such repository, or it needs a login"), "{error}");
    let error = ask("ada:wrong").unwrap_err();
    assert!(error.contains("denies access to user \"ada\""), "{error}");
    assert_eq!(test.layers(), [""; 0]);
    assert!(test.store.find(pulled.image.id()).is_some());

    let error = test.get(&format!("{name}@{}", pulled.digest)).unwrap_err();
    assert!(error.contains("it needs a login"), "{error}");

    // Another registry has the same manifest and configuration, but none of the layers.
    let blobs = AtomicUsize::new(0);
    let other = Server::start(private_content(), move |path, _, usual| {
        if path.contains("/blobs/") && blobs.fetch_add(1, Ordering::Relaxed) > 0 {
            return reply("404 Not Found", b"");
        }
        usual
    });
    let error = test
        .get(&format!("{}/test@{}", other.address, pulled.digest))
        .unwrap_err();
    assert!(error.starts_with("layer "), "{error}");
}

#[test]
fn an_unusable_login_is_explained_but_not_quoted() {
    let server = guarded(100);
    for (login, expected) in [
        ("73914682", "is not a config.json"),
        ("{}", "has no entry for this registry"),
    ] {
        let order = ImageRequest {
            credentials: Some(login.into()),
            ..order(&format!("{}/test:1", server.address))
        };
        let error = TestStore::new().get_with_log(&order).0.unwrap_err();
        assert!(error.contains(expected) && !error.contains(login), "{error}");
    }
}

#[test]
fn credentials_go_to_no_other_host() {
    if !is_root() {
        return;
    }
    let mut content = Content::default();
    content.image("1", &[tar(&[file("a", "a")])], "{}");
    let storage = Server::of(content.clone());
    let there = storage.address.clone();
    let server = Server::start(content, move |path, head, usual| {
        if !head.contains("authorization: basic") {
            return reply("401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\"", b"");
        }
        match path.contains("/blobs/") {
            true => reply(
                &format!("307 Temporary Redirect\r\nLocation: http://{there}{path}"),
                b"",
            ),
            false => usual,
        }
    });
    let order = ImageRequest {
        credentials: Some(credentials(&server, "ada:secret")),
        ..order(&format!("{}/test:1", server.address))
    };
    TestStore::new().store.get(&order, "", &|| true, &mut |_| {}).unwrap();
    let heads = storage.heads();
    assert_eq!(heads.len(), 2);
    assert!(heads.iter().all(|head| !head.contains("authorization")), "{heads:?}");
}

#[test]
fn a_challenge_of_a_blob_store_is_not_answered() {
    let storage = Server::start(Content::default(), |_, head, _| challenge(head));
    let there = storage.address.clone();
    let server = Server::start(small("a"), move |path, _, usual| match path.contains("/blobs/") {
        true => reply(&format!("307 Redirect\r\nLocation: http://{there}{path}"), b""),
        false => usual,
    });
    let order = ImageRequest {
        credentials: Some(credentials(&server, "ada:secret")),
        ..order(&format!("{}/test:1", server.address))
    };
    let error = TestStore::new().get_with_log(&order).0.unwrap_err();
    assert!(
        error.contains(&storage.address) && error.contains("login is not sent"),
        "{error}"
    );
    let heads = storage.heads();
    assert!(heads.len() == 1 && !heads[0].contains("authorization"), "{heads:?}");
}

#[test]
fn an_identity_token_is_exchanged_and_follows_no_redirect() {
    if !is_root() {
        return;
    }
    let other = Server::of(Content::default());
    let there = other.address.clone();
    let server = Server::start(small("a"), move |path, request, usual| {
        let form = "grant_type=refresh_token&client_id=proffer&service=s&scope=repository:test:pull&refresh_token=";
        match request.split_once(form).map(|(_, token)| token) {
            Some("a%2bb") if request.starts_with("post /token ") => reply("200 OK", br#"{"access_token": "t"}"#),
            Some("moved") => reply(&format!("307 Redirect\r\nLocation: http://{there}{path}"), b""),
            Some(_) => reply("400 Bad Request", br#"{"error": "invalid_grant"}"#),
            None if request.contains("authorization: bearer t") => usual,
            None => challenge(request),
        }
    });
    let test = TestStore::new();
    let pull = |token: &str| {
        let config = format!(
            r#"{{"auths": {{"{}": {{"identitytoken": "{token}"}}}}}}"#,
            server.address
        );
        let order = ImageRequest {
            credentials: Some(config.into_bytes()),
            ..order(&format!("{}/test:1", server.address))
        };
        test.get_with_log(&order).0
    };
    pull("a+b").unwrap();
    assert!(
        pull("expired")
            .unwrap_err()
            .ends_with("denies access to the identity token")
    );
    assert!(pull("moved").unwrap_err().contains("returned 307"));
    assert_eq!(other.heads(), [""; 0]);
}

#[test]
fn a_mirror_gets_no_login_of_the_registry_and_a_malformed_file_shows_none() {
    if !is_root() {
        return;
    }
    let (server, mirror) = (guarded(100), guarded(100));
    let test = TestStore::with(|settings| settings.registries = Some(settings.directory.with_extension("toml")));
    let write = |table: String| {
        let text = format!("['{}']\n{table}", server.address);
        std::fs::write(test.settings.registries.as_ref().unwrap(), text).unwrap();
    };
    let order = ImageRequest {
        credentials: Some(credentials(&server, "ada:secret")),
        ..order(&format!("{}/test:1", server.address))
    };
    write("proxy = http://ada:secret@proxy:1".into());
    let error = test.get_with_log(&order).0.unwrap_err();
    assert!(error.contains("line 2") && !error.contains("secret"), "{error}");
    write(format!("mirrors = ['{}']", mirror.address));
    let (pulled, log) = test.get_with_log(&order);
    assert!(
        pulled.is_ok() && log.contains(&format!("skipping a mirror: {}", mirror.address)),
        "{log}"
    );
    assert_eq!(mirror.count("/token"), 1);
    assert!(mirror.heads().iter().all(|head| !head.contains("authorization")));
}
