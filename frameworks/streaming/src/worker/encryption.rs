//! Mutual authentication and encryption between the workers of an attempt (one execution of a job).
//!
//! Connections between hosts use TLS, with a key that both sides derive from the attempt's secret. Within a host only
//! root could eavesdrop, so those connections stay plain. The secret itself is never sent.

use std::fmt::Debug;
use std::io;

use proffer_identity::SharedKey;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::data_stream::DataStream;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

pub(super) trait Duplex: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Unpin> Duplex for T {}

/// A connection between two workers.
#[derive(Debug)]
pub(super) enum Connection {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

/// Returns true if both ends appear to be on the same host.
pub(super) fn is_same_host(stream: &TcpStream) -> bool {
    match (stream.local_addr(), stream.peer_addr()) {
        (Ok(local), Ok(other)) => local.ip().to_canonical() == other.ip().to_canonical(),
        _ => false,
    }
}

impl Connection {
    /// Starts TLS if `encrypted`.
    ///
    /// # Errors
    /// The connection fails, or the peer has another secret (`InvalidData`).
    pub(super) async fn establish(stream: TcpStream, encrypted: bool, side: Side, key: &SharedKey) -> io::Result<Self> {
        if !encrypted {
            return Ok(Self::Plain(stream));
        }
        let stream = match side {
            Side::Client => {
                // TLS requires a server name, but this one is never sent. The shared key identifies the peer.
                let name = ServerName::try_from("worker").expect("the name is a valid DNS name");
                TlsConnector::from(key.client()).connect(name, stream).await?.into()
            }
            Side::Server => TlsAcceptor::from(key.server()).accept(stream).await?.into(),
        };
        Ok(Self::Encrypted(Box::new(stream)))
    }

    /// Proves to the peer that this side knows the secret. The proof covers `transcript`, the bytes of the handshake.
    pub(super) async fn send_proof(&mut self, side: Side, transcript: &[u8], key: &SharedKey) -> io::Result<()> {
        self.send(&key.proof(&message_to_prove(side, transcript))).await
    }

    /// Sends an invalid proof, to reject the peer.
    pub(super) async fn send_invalid_proof(&mut self) -> io::Result<()> {
        self.send(&[0; 32]).await
    }

    /// Reads and verifies the proof of the peer, which is on `side`.
    ///
    /// # Errors
    /// The connection fails, or the peer has another secret (`InvalidData`).
    pub(super) async fn verify_proof(&mut self, side: Side, transcript: &[u8], key: &SharedKey) -> io::Result<()> {
        let mut proof = [0; 32];
        self.stream().read_exact(&mut proof).await?;
        match key.proves(&message_to_prove(side, transcript), &proof) {
            true => Ok(()),
            false => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stream = self.stream();
        stream.write_all(bytes).await?;
        stream.flush().await
    }

    fn stream(&mut self) -> &mut dyn Duplex {
        match self {
            Self::Plain(stream) => stream,
            Self::Encrypted(stream) => stream,
        }
    }

    pub(super) fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Encrypted(stream) => stream.get_ref().0,
        }
    }

    /// Converts it to a control connection.
    pub(super) fn into_control(self) -> Box<dyn Duplex> {
        match self {
            Self::Plain(stream) => Box::new(stream),
            Self::Encrypted(stream) => stream,
        }
    }

    /// Converts it to a blocking data connection.
    pub(super) fn into_data(self) -> io::Result<DataStream> {
        let blocking = |stream: TcpStream| {
            let stream = stream.into_std()?;
            stream.set_nonblocking(false)?;
            Ok::<_, io::Error>(stream)
        };
        let (socket, session) = match self {
            Self::Plain(stream) => return Ok(DataStream::Plain(blocking(stream)?)),
            Self::Encrypted(stream) => match *stream {
                TlsStream::Client(stream) => {
                    let (socket, session) = stream.into_inner();
                    (socket, rustls::Connection::from(session))
                }
                TlsStream::Server(stream) => {
                    let (socket, session) = stream.into_inner();
                    (socket, session.into())
                }
            },
        };
        Ok(DataStream::encrypted(blocking(socket)?, session))
    }
}

/// Each side proves a different message, to prevent reflection.
fn message_to_prove(side: Side, transcript: &[u8]) -> Vec<u8> {
    let side: &[u8] = match side {
        Side::Client => b"connects",
        Side::Server => b"accepts.",
    };
    [side, transcript].concat()
}
