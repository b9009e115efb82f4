//! Idle and unauthenticated connections cannot lock out other clients.

use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_tests::{Cluster, DEADLINE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The header of a TLS record whose body is never sent.
const HALF_HANDSHAKE: &[u8] = &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn silent_connections_are_closed_while_others_are_served() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("silence").as_administrator().agents(0).start().await?;
    let address = cluster.local().master_address().to_owned();
    let began = Instant::now();
    let mut silent = Vec::new();
    for number in 0..400 {
        let mut stream = TcpStream::connect(&address).await?;
        if number % 2 == 0 {
            stream.write_all(HALF_HANDSHAKE).await?;
        }
        silent.push(stream);
    }
    cluster.group().await?;
    for mut stream in silent {
        let mut rest = Vec::new();
        // End of file, or a reset if the master has not read everything.
        let _ = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut rest)).await?;
    }
    ensure!(began.elapsed() >= Duration::from_secs(4), "they were closed too soon");
    cluster.group().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_is_refused_before_its_body_has_come() -> anyhow::Result<()> {
    let cluster = Cluster::builder("long-body")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let master = cluster.addresses();
    for path in ["/api/v1", "/api/v1/scheduler"] {
        let mut stream = TcpStream::connect(&master).await?;
        let headers = format!(
            "host: {master}\r\ncontent-type: application/json\r\ncontent-length: {}",
            16 << 20
        );
        stream
            .write_all(format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
            .await?;
        let mut status = [0; 12];
        tokio::time::timeout(DEADLINE, stream.read_exact(&mut status)).await??;
        ensure!(
            &status == b"HTTP/1.1 401",
            "{path}: {}",
            String::from_utf8_lossy(&status)
        );
    }
    cluster.stop().await
}
