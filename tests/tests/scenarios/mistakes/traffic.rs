//! The program of the service `shop`, and a client that keeps writing to it.

use std::time::Duration;

use anyhow::ensure;
use proffer_tests::{DEADLINE, http};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Appends the number in a request's path to a file, and responds with all numbers.
pub(super) const PROGRAM: &str = r#"
import os, socket
server = socket.create_server(("", int(os.environ["PORT_HTTP"])), backlog=int(os.environ["BACKLOG"]))
os.makedirs("data", exist_ok=True)
while True:
    try:
        with server.accept()[0] as client, open("data/orders", "a+") as orders:
            path = client.recv(4096).decode().split()[1][1:]
            if path.isdigit():
                orders.write("," + path)
            orders.seek(0)
            body = "[0" + orders.read() + "]"
            status = 200 if path.isdigit() or path == "health" else 404
            client.sendall(f"HTTP/1.0 {status} -\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    except (OSError, IndexError):
        pass
"#;

#[derive(Clone, Default)]
pub(super) struct Writes {
    pub(super) acknowledged: Vec<Value>,
    /// The numbers in the latest response.
    pub(super) stored: Vec<Value>,
    /// The number of writes that no instance accepted.
    pub(super) failed: usize,
}

pub(super) struct Traffic {
    writes: watch::Receiver<Writes>,
    /// Aborted on drop.
    _client: JoinSet<()>,
}

impl Traffic {
    pub(super) fn start(control: &str) -> Self {
        let (sender, writes) = watch::channel(Writes::default());
        Self {
            writes,
            _client: JoinSet::from_iter([keep_writing(control.to_owned(), sender)]),
        }
    }

    /// Waits until a write that begins after now is acknowledged.
    pub(super) async fn next_write(&mut self) -> anyhow::Result<Writes> {
        let count = self.writes.borrow().acknowledged.len();
        let written = self.writes.wait_for(|writes| writes.acknowledged.len() > count + 1);
        let written = tokio::time::timeout(DEADLINE, written).await;
        ensure!(written.is_ok(), "the service accepts no writes");
        Ok(written??.clone())
    }
}

async fn keep_writing(control: String, writes: watch::Sender<Writes>) {
    let mut endpoints = Vec::new();
    for number in 1_u64.. {
        // Like a proxy, it keeps the endpoints that it knows while the scheduler has none to give.
        if let Ok((200, Value::Array(listed))) = http::request(&control, "GET", "/v1/endpoints?service=shop", "").await
        {
            endpoints.retain(|known| !listed.contains(known));
            endpoints.truncate(2);
            endpoints.splice(..0, listed);
        }
        let response = write(&endpoints, number).await;
        writes.send_modify(|writes| match response {
            Some(stored) => {
                writes.acknowledged.push(number.into());
                writes.stored = stored;
            }
            None => writes.failed += 1,
        });
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn write(endpoints: &[Value], number: u64) -> Option<Vec<Value>> {
    for endpoint in endpoints {
        let address = format!("127.0.0.1:{}", endpoint["port"]);
        if let Ok((200, Value::Array(stored))) = http::request(&address, "GET", &format!("/{number}"), "").await {
            return Some(stored);
        }
    }
    None
}
