//! Blocking data connections between workers, plain or TLS. Each has one reader thread and one writer thread.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use timely::communication::allocator::zero_copy::stream::Stream;

const READ_BYTES: usize = 64 << 10;

/// A connection for the dataflow.
#[derive(Debug)]
pub(super) enum DataStream {
    Plain(TcpStream),
    Encrypted(Encrypted),
}

/// A handle of a TLS connection. One clone reads, and another writes.
///
/// The clones share the TLS session. They lock it only to encrypt or decrypt, and never while they wait for the socket.
#[derive(Debug)]
pub(super) struct Encrypted {
    socket: Arc<TcpStream>,
    session: Arc<Mutex<rustls::Connection>>,
    /// Ciphertext from the socket. The session has consumed the first `consumed` bytes.
    received: Vec<u8>,
    consumed: usize,
    /// Ciphertext to send.
    ciphertext: Vec<u8>,
}

impl DataStream {
    /// Wraps a session whose handshake is complete.
    pub(super) fn encrypted(socket: TcpStream, session: rustls::Connection) -> Self {
        Self::Encrypted(Encrypted::new(Arc::new(socket), Arc::new(Mutex::new(session))))
    }
}

impl Encrypted {
    fn new(socket: Arc<TcpStream>, session: Arc<Mutex<rustls::Connection>>) -> Self {
        Self {
            socket,
            session,
            received: Vec::new(),
            consumed: 0,
            ciphertext: Vec::new(),
        }
    }

    fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        if how != Shutdown::Read {
            let mut last = Vec::new();
            let mut session = self.session.lock();
            session.send_close_notify();
            drain_ciphertext(&mut session, &mut last)?;
            drop(session);
            (&*self.socket).write_all(&last)?;
        }
        self.socket.shutdown(how)
    }
}

/// Moves pending ciphertext out of the session.
fn drain_ciphertext(session: &mut rustls::Connection, ciphertext: &mut Vec<u8>) -> io::Result<()> {
    while session.wants_write() {
        session.write_tls(ciphertext)?;
    }
    Ok(())
}

impl Read for Encrypted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let mut session = self.session.lock();
            loop {
                match session.reader().read(into) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    read => return read,
                }
                let mut rest = &self.received[self.consumed..];
                if rest.is_empty() {
                    break;
                }
                self.consumed += session.read_tls(&mut rest)?;
                session.process_new_packets().map_err(io::Error::other)?;
            }
            drop(session);
            self.received.resize(READ_BYTES, 0);
            let count = (&*self.socket).read(&mut self.received)?;
            self.received.truncate(count);
            self.consumed = 0;
            if count == 0 {
                // The socket is closed. Pass the end of file to the TLS session, which tells a clean close from a
                // truncation.
                let mut session = self.session.lock();
                session.read_tls(&mut io::empty())?;
                return session.reader().read(into);
            }
        }
    }
}

impl Write for Encrypted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut session = self.session.lock();
        let count = session.writer().write(bytes)?;
        self.ciphertext.clear();
        drain_ciphertext(&mut session, &mut self.ciphertext)?;
        drop(session);
        (&*self.socket).write_all(&self.ciphertext)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for DataStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(into),
            Self::Encrypted(stream) => stream.read(into),
        }
    }
}

impl Write for DataStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(bytes),
            Self::Encrypted(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        // Neither variant buffers writes.
        Ok(())
    }
}

impl Stream for DataStream {
    fn try_clone(&self) -> io::Result<Self> {
        Ok(match self {
            Self::Plain(stream) => Self::Plain(stream.try_clone()?),
            Self::Encrypted(stream) => Self::Encrypted(Encrypted::new(stream.socket.clone(), stream.session.clone())),
        })
    }

    fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.set_nonblocking(nonblocking),
            Self::Encrypted(stream) => stream.socket.set_nonblocking(nonblocking),
        }
    }

    fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.shutdown(how),
            Self::Encrypted(stream) => stream.shutdown(how),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use proffer_identity::SharedKey;
    use rustls::pki_types::ServerName;
    use rustls::{ClientConnection, ServerConnection};

    use super::*;

    /// The two ends of an encrypted connection.
    fn pair() -> [DataStream; 2] {
        let key = SharedKey::of(b"secret");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut far, _) = listener.accept().unwrap();
        let mut server = rustls::Connection::from(ServerConnection::new(key.server()).unwrap());
        let accepting = thread::spawn(move || {
            while server.is_handshaking() {
                server.complete_io(&mut far).unwrap();
            }
            DataStream::encrypted(far, server)
        });
        let name = ServerName::try_from("any").unwrap();
        let mut client = rustls::Connection::from(ClientConnection::new(key.client(), name).unwrap());
        while client.is_handshaking() {
            client.complete_io(&mut near).unwrap();
        }
        [DataStream::encrypted(near, client), accepting.join().unwrap()]
    }

    #[test]
    fn the_stream_is_full_duplex_and_signals_end_of_file() {
        // More than the socket buffers hold, so this deadlocks unless both ends read while they write.
        let bytes: Vec<u8> = (0..4_000_003_u32).map(|number| number.to_le_bytes()[1]).collect();
        let ends = pair().map(|mut reader| {
            let (mut writer, own) = (reader.try_clone().unwrap(), bytes.clone());
            let writing = thread::spawn(move || {
                writer.write_all(&own).unwrap();
                writer.shutdown(Shutdown::Write).unwrap();
            });
            let reading = thread::spawn(move || {
                let mut all = Vec::new();
                reader.read_to_end(&mut all).unwrap();
                all
            });
            (writing, reading)
        });
        for (writing, reading) in ends {
            writing.join().unwrap();
            assert!(reading.join().unwrap() == bytes);
        }
    }

    #[test]
    fn a_broken_connection_is_not_end_of_file() {
        let [near, mut far] = pair();
        let DataStream::Encrypted(near) = near else {
            unreachable!()
        };
        near.socket.shutdown(Shutdown::Both).unwrap();
        let error = far.read(&mut [0; 8]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
