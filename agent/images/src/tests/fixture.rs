//! Test fixtures: archives, images and a registry.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::tar::{EntryType, Header};
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::transport::{self, Proxies};
use crate::{IdRange, Image, ImageRequest, Pulled, Settings, Source, Store, checksum, manifest};

pub(super) const IDS: IdRange = IdRange {
    first: 500_000,
    count: 65_536,
};

/// Returns true if the test can change file owners and create special files.
pub(super) fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        proffer_skip::skip!("not root");
    }
    is_root
}

/// A tar entry.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) name: Vec<u8>,
    pub(super) kind: EntryType,
    pub(super) mode: u32,
    pub(super) owner: (u64, u64),
    pub(super) link: String,
    pub(super) content: Vec<u8>,
    pub(super) device: (u32, u32),
    /// PAX header records.
    pub(super) extensions: Vec<(String, Vec<u8>)>,
}

impl Entry {
    pub(super) fn owned(mut self, uid: u64, gid: u64) -> Self {
        self.owner = (uid, gid);
        self
    }

    pub(super) fn with(mut self, key: &str, value: &[u8]) -> Self {
        self.extensions.push((key.into(), value.into()));
        self
    }
}

pub(super) fn entry(name: &str, kind: EntryType) -> Entry {
    Entry {
        name: name.into(),
        kind,
        mode: 0o644,
        owner: (0, 0),
        link: String::new(),
        content: Vec::new(),
        device: (0, 0),
        extensions: Vec::new(),
    }
}

pub(super) fn file(name: &str, content: &str) -> Entry {
    Entry {
        content: content.into(),
        ..entry(name, EntryType::Regular)
    }
}

pub(super) fn directory(name: &str, mode: u32) -> Entry {
    Entry {
        mode,
        ..entry(name, EntryType::Directory)
    }
}

pub(super) fn link(name: &str, kind: EntryType, to: &str) -> Entry {
    Entry {
        link: to.into(),
        ..entry(name, kind)
    }
}

pub(super) fn tar(entries: &[Entry]) -> Vec<u8> {
    let mut archive = Vec::new();
    for entry in entries {
        if !entry.extensions.is_empty() {
            let mut text = Vec::new();
            for (key, value) in &entry.extensions {
                let rest = key.len() + value.len() + 3;
                let mut length = rest + 1;
                while length != rest + length.to_string().len() {
                    length = rest + length.to_string().len();
                }
                text.extend(format!("{length} {key}=").bytes());
                text.extend(value);
                text.push(b'\n');
            }
            push(&mut archive, &self::entry("x", EntryType::XHeader), &text);
        }
        push(&mut archive, entry, &entry.content);
    }
    archive.extend([0; 1024]);
    archive
}

fn push(archive: &mut Vec<u8>, entry: &Entry, content: &[u8]) {
    let mut header = Header::new_gnu();
    let name = &entry.name[..entry.name.len().min(100)];
    header.as_old_mut().name[..name.len()].copy_from_slice(name);
    header.as_old_mut().linkname[..entry.link.len()].copy_from_slice(entry.link.as_bytes());
    header.set_entry_type(entry.kind);
    header.set_mode(entry.mode);
    header.set_uid(entry.owner.0);
    header.set_gid(entry.owner.1);
    header.set_mtime(1_000_000_000);
    header.set_size(content.len() as u64);
    header.set_device_major(entry.device.0).unwrap();
    header.set_device_minor(entry.device.1).unwrap();
    header.set_cksum();
    archive.extend(header.as_bytes());
    archive.extend(content);
    archive.resize(archive.len().next_multiple_of(512), 0);
}

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// A registry's content, by path below `/v2/test/`, such as `manifests/1`.
#[derive(Clone, Default)]
pub(super) struct Content(pub(super) HashMap<String, Vec<u8>>);

impl Content {
    /// Adds a tagged image with these layer archives, compressed or not. Returns the manifest's digest.
    pub(super) fn image(&mut self, tag: &str, archives: &[Vec<u8>], config: &str) -> String {
        let compressed: Vec<_> = archives
            .iter()
            .map(|archive| (gzip(archive), archive.clone()))
            .collect();
        self.image_of(tag, &compressed, config)
    }

    /// Like [`Self::image`], with pairs of a blob and its archive.
    pub(super) fn image_of(&mut self, tag: &str, blobs: &[(Vec<u8>, Vec<u8>)], config: &str) -> String {
        let archives: Vec<_> = blobs
            .iter()
            .map(|(_, archive)| checksum::of(archive).to_string())
            .collect();
        let config = serde_json::json!({
            "architecture": manifest::architecture(), "os": "linux",
            "config": serde_json::from_str::<serde_json::Value>(config).unwrap(),
            "rootfs": {"type": "layers", "diff_ids": archives},
        });
        let config = config.to_string().into_bytes();
        let layers: Vec<_> = blobs
            .iter()
            .map(|(blob, _)| self.blob(blob, "application/vnd.oci.image.layer.v1.tar+gzip"))
            .collect();
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "config": self.blob(&config, "application/vnd.oci.image.config.v1+json"),
            "layers": layers,
        });
        self.manifest(tag, manifest.to_string().as_bytes())
    }

    pub(super) fn manifest(&mut self, tag: &str, manifest: &[u8]) -> String {
        let digest = checksum::of(manifest).to_string();
        self.0.insert(format!("manifests/{tag}"), manifest.to_vec());
        self.0.insert(format!("manifests/{digest}"), manifest.to_vec());
        digest
    }

    fn blob(&mut self, bytes: &[u8], kind: &str) -> serde_json::Value {
        let digest = checksum::of(bytes).to_string();
        self.0.insert(format!("blobs/{digest}"), bytes.to_vec());
        serde_json::json!({"mediaType": kind, "digest": digest, "size": bytes.len()})
    }
}

/// Returns the image `test:1`, whose file `a` contains this text.
pub(super) fn small(text: &str) -> Content {
    let mut content = Content::default();
    content.image("1", &[tar(&[file("a", text)])], r#"{"Cmd": ["/a"], "User": "33"}"#);
    content
}

/// The scripted response to one request.
#[derive(Clone, Default)]
pub(super) struct Reply {
    pub(super) head: String,
    pub(super) body: Vec<u8>,
    /// Closes the connection after this many body bytes.
    pub(super) cut: Option<usize>,
    /// Stalls at that point instead of closing.
    pub(super) hold: bool,
}

pub(super) fn reply(head: &str, body: &[u8]) -> Reply {
    Reply {
        head: head.into(),
        body: body.into(),
        ..Reply::default()
    }
}

/// Returns a challenge that points to `/token` on the same server.
pub(super) fn challenge(head: &str) -> Reply {
    let address = head.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    let challenge = format!("WWW-Authenticate: Bearer realm=\"http://{address}/token\",service=\"s\"");
    reply(&format!("401 Unauthorized\r\n{challenge}"), b"")
}

/// A mock registry on an ephemeral port.
pub(super) struct Server {
    pub(super) address: String,
    heads: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
}

impl Server {
    /// Serves the content unchanged.
    pub(super) fn of(content: Content) -> Self {
        Server::start(content, |_, _, reply| reply)
    }

    /// `change` receives the path, the lower-cased head and body, and the default response.
    pub(super) fn start(content: Content, change: impl Fn(&str, &str, Reply) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (heads, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let (heard, stopped) = (Arc::clone(&heads), Arc::clone(&stop));
        let serve = Arc::new((content, change));
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                let (heard, serve) = (Arc::clone(&heard), Arc::clone(&serve));
                std::thread::spawn(move || {
                    let mut stream = stream.unwrap();
                    // A client that tries TLS first gets a plain HTTP error.
                    let Some(head) = read_head(&mut stream) else {
                        let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
                        return;
                    };
                    heard.lock().unwrap().push(head.clone());
                    let path = head.split(' ').nth(1).unwrap_or_default().to_owned();
                    let usual = match serve.0.0.get(path.strip_prefix("/v2/test/").unwrap_or(&path)) {
                        Some(body) => {
                            let digest = checksum::of(body);
                            reply(&format!("200 OK\r\nDocker-Content-Digest: {digest}"), body)
                        }
                        None => reply("404 Not Found", b"{}"),
                    };
                    let reply = serve.1(&path, &head, usual);
                    send(&mut stream, &reply, head.starts_with("head "));
                });
            }
        });
        Server { address, heads, stop }
    }

    pub(super) fn heads(&self) -> Vec<String> {
        self.heads.lock().unwrap().clone()
    }

    /// Counts the requests whose first line contains this text.
    pub(super) fn count(&self, text: &str) -> usize {
        let heads = self.heads();
        heads
            .iter()
            .filter(|head| head.lines().next().unwrap().contains(text))
            .count()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = TcpStream::connect(&self.address);
    }
}

fn send(stream: &mut TcpStream, reply: &Reply, head_only: bool) {
    let head = format!(
        "HTTP/1.1 {}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        reply.head,
        reply.body.len()
    );
    let body = if head_only { &[][..] } else { &reply.body[..] };
    let body = &body[..reply.cut.unwrap_or(body.len()).min(body.len())];
    let _ = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body));
    if reply.hold {
        let _ = stream.read(&mut [0]);
    }
}

fn read_head(stream: &mut TcpStream) -> Option<String> {
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read(&mut byte) {
            // The first byte of a TLS record.
            Ok(1) if head.is_empty() && byte == [22] => return None,
            Ok(1) => head.push(byte[0]),
            _ => return None,
        }
    }
    let mut request = String::from_utf8_lossy(&head).to_lowercase();
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.take(length.unwrap_or(0)).read_to_string(&mut request).ok()?;
    Some(request.to_lowercase())
}

/// An image store in a temporary directory.
pub(super) struct TestStore {
    _directory: tempfile::TempDir,
    pub(super) settings: Settings,
    pub(super) store: Arc<Store>,
}

impl TestStore {
    pub(super) fn new() -> Self {
        TestStore::with(|_| {})
    }

    pub(super) fn with(change: impl FnOnce(&mut Settings)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = Settings {
            directory: directory.path().join("store"),
            ids: Some(IDS),
            bytes_max: 1 << 30,
            retry_timeout: Duration::from_secs(5),
            local: None,
            registries: None,
            docker_config: None,
            transport: transport::Settings {
                ca_file: None,
                added_ca_file: None,
                filter: Default::default(),
                stall_timeout: Duration::from_secs(60),
                retry_delay: Duration::from_millis(1),
                proxies: Proxies::default(),
            },
            boot_id: "boot".into(),
        };
        change(&mut settings);
        TestStore {
            store: Store::open(settings.clone()).unwrap(),
            settings,
            _directory: directory,
        }
    }

    pub(super) fn restart(&mut self) {
        self.store = Store::open(self.settings.clone()).unwrap();
    }

    pub(super) fn get(&self, name: &str) -> Result<Pulled, String> {
        self.store.get(&order(name), "", &|| true, &mut |_| {})
    }

    /// Also returns the text written to `fetch.log`.
    pub(super) fn get_with_log(&self, order: &ImageRequest) -> (Result<Pulled, String>, String) {
        let mut log = String::new();
        let pulled = self
            .store
            .get(order, "", &|| true, &mut |line| log.extend([line, "\n"]));
        (pulled, log)
    }

    /// Lists the layer directories, without their sync markers.
    pub(super) fn layers(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.settings.directory.join("layers")).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| !name.ends_with(".written")).collect()
    }
}

pub(super) fn order(name: &str) -> ImageRequest {
    ImageRequest {
        source: Source::Docker(name.parse().unwrap()),
        cached: true,
        credentials: None,
    }
}

/// A mounted image.
pub(super) struct Mounted(PathBuf, tempfile::TempDir);

impl Mounted {
    pub(super) fn new(image: &Image) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (layers, names) = image.layers();
        let below: Vec<_> = names.map(|name| layers.join(name).display().to_string()).collect();
        for name in ["upper", "work", "root"] {
            std::fs::create_dir(directory.path().join(name)).unwrap();
        }
        let path = |name: &str| directory.path().join(name).display().to_string();
        let options = format!(
            "lowerdir={},upperdir={},workdir={}",
            below.join(":"),
            path("upper"),
            path("work")
        );
        let options = std::ffi::CString::new(options).unwrap();
        let root = directory.path().join("root");
        let flags = rustix::mount::MountFlags::empty();
        rustix::mount::mount("overlay", &root, "overlay", flags, Some(options.as_c_str())).unwrap();
        Mounted(root, directory)
    }

    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_else(|error| format!("{error}"))
    }

    /// Lists all paths below a directory, sorted.
    pub(super) fn names(&self, name: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(name)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::empty()).unwrap();
        let _ = &self.1;
    }
}
