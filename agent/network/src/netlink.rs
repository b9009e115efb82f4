//! A netlink client (`Documentation/userspace-api/netlink/intro.rst` in Linux).
//!
//! One blocking socket type serves both routing and nftables. The crate `rtnetlink` covers only routing, and needs an
//! async runtime. The crate `nftnl` links C libraries, and `nftables` runs the program `nft`, which hosts would then
//! need.

mod message;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_send_buffer_size, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

pub(crate) use message::{Attributes, Message, attribute, native_number, number, text};

/// `NLM_F_*`.
pub(crate) const REQUEST: u16 = 1;
pub(crate) const ACKNOWLEDGE: u16 = 4;
pub(crate) const EXCLUSIVE: u16 = 0x200;
pub(crate) const CREATE: u16 = 0x400;
pub(crate) const APPEND: u16 = 0x800;
const DUMP: u16 = 0x300;
const DUMP_INTERRUPTED: u16 = 0x10;

const ERROR: u16 = 2;
const DONE: u16 = 3;
/// `struct nlmsghdr`
const HEADER_BYTES: usize = 16;
/// The largest buffer that the kernel fills.
const RECEIVE_BYTES: usize = 64 << 10;
/// The send buffer size that every kernel allows. A whole batch (an nftables transaction) must fit in it.
const SEND_BYTES: usize = 212_992;
/// The receive timeout. The kernel normally responds immediately.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of attempts for a dump that is interrupted by changes.
const DUMP_ATTEMPTS_MAX: u32 = 20;

/// A netlink socket. It stays in the network namespace in which it was created.
#[derive(Debug)]
pub(crate) struct Socket {
    file: OwnedFd,
    /// The next sequence number. The lock is held from sending a request until its response has been read.
    next: Mutex<u32>,
}

impl Socket {
    pub(crate) fn open(protocol: Option<Protocol>) -> io::Result<Self> {
        let file = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        set_socket_timeout(&file, Timeout::Recv, Some(TIMEOUT))?;
        set_socket_send_buffer_size(&file, SEND_BYTES)?;
        Ok(Socket {
            file,
            next: Mutex::new(1),
        })
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Sends messages in one datagram, and waits for the last requested acknowledgement.
    ///
    /// # Errors
    /// The error of the first rejected message. The kernel still applies the others, unless they form a batch.
    pub(crate) fn request(&self, mut messages: Vec<Message>) -> io::Result<()> {
        let mut next = self.next.lock();
        let first = *next;
        let last = messages.iter().rposition(Message::requests_ack);
        let mut bytes = Vec::new();
        for message in &mut messages {
            bytes.extend(message.finish(*next));
            *next = next.wrapping_add(1);
        }
        let last = last.unwrap_or(0);
        send(&self.file, &bytes, SendFlags::empty())?;
        let mut buffer = vec![0; RECEIVE_BYTES];
        let mut first_error: Option<io::Error> = None;
        loop {
            let response = self.receive(&mut buffer)?;
            for response in Responses(response) {
                let index = response.sequence.wrapping_sub(first) as usize;
                // Skip messages that are not acknowledgements, and late responses to an earlier request.
                if response.kind != ERROR || index > last {
                    continue;
                }
                if let Some(error) = error_of(response.payload) {
                    first_error.get_or_insert(error);
                }
                // If a whole batch is rejected, only its first message may get a response.
                let is_last = index == last || (index == 0 && first_error.is_some());
                if is_last {
                    return first_error.map_or(Ok(()), Err);
                }
            }
        }
    }

    /// Runs a dump request, and returns the payload of each object.
    pub(crate) fn list(&self, message: &Message) -> io::Result<Vec<Vec<u8>>> {
        self.query(message, DUMP)
    }

    /// Returns the payload of a single object.
    pub(crate) fn get(&self, message: &Message) -> io::Result<Vec<u8>> {
        let response = self.query(message, ACKNOWLEDGE)?.pop();
        response.ok_or_else(|| io::Error::other("empty netlink response"))
    }

    fn query(&self, message: &Message, flags: u16) -> io::Result<Vec<Vec<u8>>> {
        let mut next = self.next.lock();
        for _ in 0..DUMP_ATTEMPTS_MAX {
            let sequence = *next;
            *next = next.wrapping_add(1);
            let mut message = message.clone();
            message.add_flags(flags);
            send(&self.file, &message.finish(sequence), SendFlags::empty())?;
            if let Some(list) = self.read_list(sequence)? {
                return Ok(list);
            }
        }
        Err(io::Error::other(
            "the netlink dump was interrupted by changes too many times",
        ))
    }

    /// Returns `None` if the dump was interrupted by a change.
    fn read_list(&self, sequence: u32) -> io::Result<Option<Vec<Vec<u8>>>> {
        let mut buffer = vec![0; RECEIVE_BYTES];
        let (mut list, mut is_consistent) = (Vec::new(), true);
        loop {
            let response = self.receive(&mut buffer)?;
            for response in Responses(response).filter(|response| response.sequence == sequence) {
                is_consistent &= response.flags & DUMP_INTERRUPTED == 0;
                match response.kind {
                    DONE | ERROR => {
                        return match error_of(response.payload) {
                            Some(error) if error.raw_os_error() == Some(Errno::INTR.raw_os_error()) => Ok(None),
                            Some(error) => Err(error),
                            None => Ok(is_consistent.then_some(list)),
                        };
                    }
                    _ => list.push(response.payload.to_vec()),
                }
            }
        }
    }

    fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        match rustix::io::retry_on_intr(|| recv(&self.file, &mut *buffer, RecvFlags::empty())) {
            Ok((length, _)) => Ok(&buffer[..length]),
            Err(Errno::AGAIN) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out waiting for a netlink response",
            )),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// Returns the error in an [`ERROR`] or [`DONE`] message, or `None` for success.
fn error_of(payload: &[u8]) -> Option<io::Error> {
    let errno = payload.first_chunk().map_or(0, |bytes| i32::from_ne_bytes(*bytes));
    (errno < 0).then(|| io::Error::from_raw_os_error(errno.saturating_neg()))
}

struct Response<'a> {
    kind: u16,
    flags: u16,
    sequence: u32,
    payload: &'a [u8],
}

/// An iterator over the messages of a datagram.
struct Responses<'a>(&'a [u8]);

impl<'a> Iterator for Responses<'a> {
    type Item = Response<'a>;

    fn next(&mut self) -> Option<Response<'a>> {
        let (header, _) = self.0.split_at_checked(HEADER_BYTES)?;
        let read_u32 = |offset: usize| native_number(header.get(offset..));
        let read_u16 = |offset: usize| u16::from_ne_bytes([header[offset], header[offset + 1]]);
        let length = read_u32(0)? as usize;
        let payload = self.0.get(HEADER_BYTES..length.min(self.0.len()))?;
        self.0 = self.0.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(Response {
            kind: read_u16(4),
            flags: read_u16(6),
            sequence: read_u32(8)?,
            payload,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arbitrary_responses_never_panic() {
        for length in 0..64 {
            for byte in [0, 1, 16, 0xff] {
                let bytes = vec![byte; length];
                assert!(Responses(&bytes).count() <= 4);
                assert!(Attributes(&bytes).count() <= 16);
            }
        }
    }
}
