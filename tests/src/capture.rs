//! A capture of the packets between simulated [`Hosts`], which is searched for credentials.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketType, eth, socket, sockopt};

use crate::hosts::Hosts;

/// Lower-case signs of a credential: the prefixes of tokens, the headers that carry them, and the preface of HTTP/2 in
/// plaintext, which compresses its headers.
const SIGNS: [&str; 10] = [
    "pfr_admin",
    "pfr_agent",
    "pfr_master",
    "pfr_pass",
    "pfr_principal",
    "pfr_task",
    "\nauthorization:",
    "bearer ",
    "cookie:",
    "pri * http/2.0",
];
const BUFFER_BYTES: usize = 64 << 20;

/// A running capture.
#[derive(Debug)]
pub struct Capture {
    is_stopped: Arc<AtomicBool>,
    readers: Vec<JoinHandle<Captured>>,
}

/// The result of a capture.
#[derive(Debug, Default)]
pub struct Captured {
    /// The destination ports of the TCP packets that begin a TLS handshake.
    pub tls_ports: BTreeSet<u16>,
    /// Each sign of a credential, with the packet's TCP ports.
    pub credentials: BTreeSet<(&'static str, u16, u16)>,
}

impl Capture {
    /// Captures everything that these hosts send to others or receive from them.
    pub fn start(hosts: &Hosts, names: &[&str]) -> anyhow::Result<Self> {
        let mut capture = Self {
            is_stopped: Arc::default(),
            readers: Vec::new(),
        };
        for name in names {
            let open = || {
                hosts.enter(name)?;
                let packets = socket(AddressFamily::PACKET, SocketType::RAW, Some(eth::ALL))?;
                // Only a process with `CAP_NET_ADMIN` in the first user namespace may exceed `rmem_max`.
                sockopt::set_socket_recv_buffer_size_force(&packets, BUFFER_BYTES)
                    .or_else(|_| sockopt::set_socket_recv_buffer_size(&packets, BUFFER_BYTES))?;
                anyhow::Ok(UdpSocket::from(packets))
            };
            let packets = std::thread::scope(|scope| scope.spawn(open).join()).expect("opening does not panic")?;
            packets.set_read_timeout(Some(Duration::from_millis(10)))?;
            let is_stopped = Arc::clone(&capture.is_stopped);
            capture
                .readers
                .push(std::thread::spawn(move || read(&packets, &is_stopped)));
        }
        Ok(capture)
    }

    /// Reads the remaining packets, and stops.
    pub fn finish(mut self) -> Captured {
        self.is_stopped.store(true, Relaxed);
        let mut all = Captured::default();
        for reader in self.readers.drain(..) {
            let captured = reader.join().expect("a reader does not panic");
            all.tls_ports.extend(captured.tls_ports);
            all.credentials.extend(captured.credentials);
        }
        all
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
    }
}

fn read(packets: &UdpSocket, is_stopped: &AtomicBool) -> Captured {
    let (mut captured, mut buffer) = (Captured::default(), vec![0; 1 << 17]);
    loop {
        let is_last = is_stopped.load(Relaxed);
        if is_last {
            packets.set_nonblocking(true).expect("the socket is open");
        }
        match packets.recv(&mut buffer) {
            Ok(length) => captured.search(&buffer[..length]),
            Err(_) if is_last => return captured,
            Err(_) => {}
        }
    }
}

impl Captured {
    fn search(&mut self, frame: &[u8]) {
        // The loopback interface has no hardware addresses.
        if frame.starts_with(&[0; 12]) {
            return;
        }
        let (source, destination, payload) = tcp(frame).unwrap_or_default();
        if payload.starts_with(&[0x16, 0x03, 0x01]) {
            self.tls_ports.insert(destination);
        }
        let text = String::from_utf8_lossy(frame).to_ascii_lowercase();
        let found = SIGNS.into_iter().filter(|sign| text.contains(sign));
        self.credentials.extend(found.map(|sign| (sign, source, destination)));
    }
}

/// Returns the ports and the payload of an Ethernet frame with TCP over IPv4.
fn tcp(frame: &[u8]) -> Option<(u16, u16, &[u8])> {
    let packet = frame.get(12..)?.strip_prefix(&[0x08, 0x00])?;
    let segment = packet.get(usize::from(packet.first()? & 0x0f) * 4..)?;
    let &[a, b, c, d] = segment.first_chunk().filter(|_| packet.get(9) == Some(&6))?;
    let payload = segment.get(usize::from(segment.get(12)? >> 4) * 4..)?;
    Some((u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]), payload))
}
