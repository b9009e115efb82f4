//! Protocol detection for a port that serves both TLS and plaintext.

use std::io;

use tokio::net::TcpStream;

/// The first byte of a TLS handshake record. No HTTP request starts with it.
pub const HANDSHAKE: u8 = 0x16;

/// Returns true if the peer starts a TLS handshake. Consumes no input.
///
/// # Errors
/// The connection failed.
pub async fn is_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    let count = stream.peek(&mut first).await?;
    Ok(count == 1 && first[0] == HANDSHAKE)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn detection_does_not_consume_the_first_byte() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (sent, expected) in [
            (&b"GET /"[..], false),
            (b"PRI *", false),
            (b"\x16\x03\x01\x00\x05", true),
            (b"", false),
        ] {
            let mut peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            peer.write_all(sent).await.unwrap();
            peer.shutdown().await.unwrap();
            assert_eq!(is_tls(&stream).await.unwrap(), expected);
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, sent);
        }
    }
}
