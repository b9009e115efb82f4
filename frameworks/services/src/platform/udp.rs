//! A UDP socket that replies from the address to which the query was sent.
//!
//! A wildcard socket replies from the kernel's default source address (ip(7)). A resolver with a connected socket drops
//! that reply if it queried another address. So each datagram's destination is read from `IP_PKTINFO` and set as the
//! source of the reply.

use std::io::{Error, ErrorKind, IoSlice, IoSliceMut, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket as StdSocket};
use std::os::fd::AsRawFd as _;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

#[derive(Debug)]
pub(crate) struct UdpEndpoint {
    socket: UdpSocket,
}

/// The sender of a query and, on a wildcard socket, the local address that it queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) address: SocketAddr,
    local: Option<IpAddr>,
}

impl UdpEndpoint {
    /// `socket` must be non-blocking.
    pub(crate) fn new(socket: StdSocket) -> Result<Self> {
        match socket.local_addr()?.ip() {
            IpAddr::V4(address) if address.is_unspecified() => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            IpAddr::V6(address) if address.is_unspecified() => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
            _ => {}
        }
        let socket = UdpSocket::from_std(socket)?;
        Ok(Self { socket })
    }

    /// Receives a datagram, and returns its length and sender.
    pub(crate) async fn receive(&self, buffer: &mut [u8]) -> Result<(usize, Client)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let receive = || {
            let mut parts = [IoSliceMut::new(buffer)];
            let socket = self.socket.as_raw_fd();
            let message = recvmsg::<SockaddrStorage>(socket, &mut parts, Some(&mut control), MsgFlags::MSG_DONTWAIT)?;
            let local = message.cmsgs()?.find_map(|control| match control {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(IpAddr::from(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes())))
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(Ipv6Addr::from(info.ipi6_addr.s6_addr))),
                _ => None,
            });
            let address = message.address.as_ref().and_then(to_socket_addr);
            let address =
                address.ok_or_else(|| Error::new(ErrorKind::InvalidData, "the datagram has no source address"))?;
            Ok((message.bytes, Client { address, local }))
        };
        self.socket.async_io(Interest::READABLE, receive).await
    }

    pub(crate) async fn reply(&self, response: &[u8], client: Client) -> Result<()> {
        let address = SockaddrStorage::from(client.address);
        let send = |from: &[ControlMessage<'_>]| {
            let socket = self.socket.as_raw_fd();
            let sent = sendmsg(
                socket,
                &[IoSlice::new(response)],
                from,
                MsgFlags::MSG_DONTWAIT,
                Some(&address),
            );
            sent.map(drop).map_err(Error::from)
        };
        let send = || match client.local {
            None => send(&[]),
            Some(IpAddr::V4(local)) => send(&[ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr {
                    s_addr: u32::from_ne_bytes(local.octets()),
                },
                ipi_addr: in_addr { s_addr: 0 },
            })]),
            Some(IpAddr::V6(local)) => send(&[ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_addr: in6_addr {
                    s6_addr: local.octets(),
                },
                ipi6_ifindex: 0,
            })]),
        };
        self.socket.async_io(Interest::WRITABLE, send).await
    }
}

fn to_socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
    let ipv4 = address.as_sockaddr_in().map(|address| SocketAddr::from(*address));
    ipv4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::from(*address)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_response_comes_from_the_queried_address() {
        for (listens, local) in [
            ("0.0.0.0:0", "127.0.0.2"),
            ("127.0.0.1:0", "127.0.0.1"),
            ("[::]:0", "::1"),
            ("[::]:0", "127.0.0.3"),
        ] {
            // The host may lack IPv6.
            let Ok(socket) = StdSocket::bind(listens) else { continue };
            socket.set_nonblocking(true).unwrap();
            let port = socket.local_addr().unwrap().port();
            let server = UdpEndpoint::new(socket).unwrap();
            let local = SocketAddr::new(local.parse().unwrap(), port);
            let any = if local.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" };
            let client = UdpSocket::bind(any).await.unwrap();
            if client.connect(local).await.is_err() {
                continue;
            }
            client.send(b"who").await.unwrap();
            let mut buffer = [0; 8];
            let (length, sender) = server.receive(&mut buffer).await.unwrap();
            server.reply(&buffer[..length], sender).await.unwrap();
            let answered = tokio::time::timeout(Duration::from_secs(20), client.recv(&mut buffer)).await;
            assert_eq!(answered.unwrap_or_else(|_| panic!("{listens} {local}")).unwrap(), 3);
        }
    }
}
