//! The master disconnects a page client that stops reading.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_tests::pages::Readers;
use proffer_tests::{Cluster, DEADLINE};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpSocket;

use crate::until;

/// The deadline for the master to close a stalled connection.
const TAKES_WITHIN: Duration = Duration::from_secs(60);
/// The maximum of buffered bytes for a client.
const WAITING_BYTES_MAX: u64 = 256 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run slow"]
async fn a_reader_that_does_not_read_is_cut_off_and_others_go_on() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("pages-stalled").agents(0).start().await?;
    let master = cluster.local().master_address().to_owned();
    let others = Readers::open(&master, "/ui/", 1).await?;
    let socket = TcpSocket::new_v4()?;
    // The first fragments of the page fill the buffer.
    socket.set_recv_buffer_size(1)?;
    let mut stalled = socket.connect(master.parse()?).await?;
    stalled.write_all(Readers::request(&master, "/ui/").as_bytes()).await?;
    let ports = (stalled.peer_addr()?.port(), stalled.local_addr()?.port());
    until("the reader to take no more", async || Ok(waiting(ports)? > Some(0))).await?;

    let cut_off = async {
        while let Some(bytes) = waiting(ports)? {
            ensure!(bytes <= WAITING_BYTES_MAX, "{bytes} bytes wait");
            let before = others.bytes();
            until("the other reader to hear more", async || Ok(others.bytes() > before)).await?;
        }
        Ok(())
    };
    let cut_off = tokio::time::timeout(TAKES_WITHIN + DEADLINE, cut_off).await;
    cut_off.context("the reader is not cut off")??;
    let before = others.bytes();
    until("the other reader to go on", async || Ok(others.bytes() > before)).await?;
    cluster.stop().await
}

/// The send queue of the connection between two ports, in bytes. `None` if there is no such connection.
fn waiting((from, to): (u16, u16)) -> anyhow::Result<Option<u64>> {
    let ends = format!(":{from:04X} 0100007F:{to:04X} 01 ");
    // A read of the kernel's table may miss a line while other connections change.
    for _ in 0..5 {
        if let Some((_, queues)) = std::fs::read_to_string("/proc/net/tcp")?.split_once(&ends) {
            let (sending, _) = queues.split_once(':').context("a connection has two queues")?;
            return Ok(Some(u64::from_str_radix(sending, 16)?));
        }
    }
    Ok(None)
}
