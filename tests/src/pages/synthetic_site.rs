//! Serves the web pages of a synthetic cluster, without masters. Tests can change the cluster while pages are open.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use proffer_pages::live::{SentFragments, event, parts};
use proffer_pages::sample::{NOW, extras};
use proffer_pages::site::{self, RenderRequest, Reply, Theme};
use proffer_pages::viewer::Viewer;
use proffer_pages::{Model, assets};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The server. Dropping it stops it.
#[derive(Debug)]
pub struct SyntheticSite {
    /// The base URL.
    pub address: String,
    told: watch::Sender<Arc<Model>>,
    streams: Arc<AtomicUsize>,
    serving: Option<tokio::task::JoinHandle<()>>,
}

impl Drop for SyntheticSite {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Counts an open event stream.
struct Open(Arc<AtomicUsize>);

impl Open {
    fn new(streams: &Arc<AtomicUsize>) -> Self {
        streams.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(streams))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SyntheticSite {
    /// Serves the pages of this cluster.
    pub async fn serve(model: Model) -> anyhow::Result<Self> {
        let (told, _) = watch::channel(Arc::new(model));
        let mut served = Self {
            address: "127.0.0.1:0".to_owned(),
            told,
            streams: Arc::default(),
            serving: None,
        };
        served.start().await?;
        Ok(served)
    }

    /// Starts listening. After [`stop`](Self::stop), it reuses the address.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        let address = self.address.trim_start_matches("http://");
        let listener = TcpListener::bind(address).await?;
        self.address = format!("http://{}", listener.local_addr()?);
        let (told, streams) = (self.told.subscribe(), Arc::clone(&self.streams));
        self.serving = Some(tokio::spawn(async move {
            let mut readers = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let (told, streams) = (told.clone(), Arc::clone(&streams));
                readers.spawn(async move { drop(answer(stream, told, &streams).await) });
                while readers.try_join_next().is_some() {}
            }
        }));
        Ok(())
    }

    /// Stops the server and closes its connections.
    pub fn stop(&mut self) {
        if let Some(serving) = self.serving.take() {
            serving.abort();
        }
    }

    /// Changes the cluster, and updates open pages.
    pub fn change(&self, change: impl FnOnce(&mut Model)) {
        self.told.send_modify(|told| change(Arc::make_mut(told)));
    }

    /// The number of open event streams.
    pub fn streams(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }
}

fn page(model: &Model, target: &str) -> Reply {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let reader = Viewer::default();
    let asked = RenderRequest {
        path,
        query,
        theme: Theme::System,
        viewer: &reader,
        served_by: "10.0.0.2:5050",
        version: "0.1.0",
        links: &[],
    };
    site::reply(model, NOW, asked, &extras(model, target))
}

async fn answer(
    mut stream: TcpStream,
    mut told: watch::Receiver<Arc<Model>>,
    streams: &Arc<AtomicUsize>,
) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if stream.read_buf(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let target = head.split(' ').nth(1).unwrap_or("/");
    let asset = target
        .strip_prefix("/ui/static/")
        .and_then(|rest| assets::get(rest.rsplit('/').next()?));
    if let Some(page) = target.strip_prefix("/ui/live?page=") {
        let page = proffer_pages::text::decoded(page.split('&').next().unwrap_or_default());
        let _open = Open::new(streams);
        return keep_up(&mut stream, &mut told, &page).await;
    }
    let (status, kind, more, body) = if let Some((kind, bytes)) = asset {
        (200, kind, String::new(), bytes.to_vec())
    } else {
        let reply = page(&told.borrow(), target);
        match reply {
            Reply::Page(status, html) => (status, "text/html; charset=utf-8", String::new(), html.into_bytes()),
            Reply::Redirect(address) => (303, "text/plain", format!("Location: {address}\r\n"), Vec::new()),
        }
    };
    let rules = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'";
    let head = format!(
        "HTTP/1.1 {status} x\r\nContent-Type: {kind}\r\n{more}Content-Security-Policy: {rules}\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(&body).await?;
    stream.shutdown().await
}

/// Streams the changed fragments of a page until the client disconnects.
async fn keep_up(stream: &mut TcpStream, told: &mut watch::Receiver<Arc<Model>>, address: &str) -> std::io::Result<()> {
    stream
        .write_all(b"HTTP/1.1 200 x\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")
        .await?;
    let mut sent = SentFragments::default();
    loop {
        let mut events = String::new();
        // A file page gets updates of the file only.
        if let Reply::Page(_, html) = page(&told.borrow_and_update(), address)
            && !address.contains("/files/")
        {
            sent.update(&parts(&html), &mut events);
        }
        event(&mut events, "beat", &format!("14:26:08\n{}", assets::hash()));
        stream.write_all(events.as_bytes()).await?;
        let mut byte = [0];
        tokio::select! {
            changed = told.changed() => if changed.is_err() { return Ok(()) },
            // A browser sends nothing more, so a read means that it has disconnected.
            _ = stream.read(&mut byte) => return Ok(()),
            () = tokio::time::sleep(std::time::Duration::from_secs(1)) => {}
        }
    }
}
