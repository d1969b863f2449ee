//! A UDP socket of the DNS port, which answers from the address that was asked.
//!
//! For a socket that is bound to a wildcard, the kernel would choose the source by the route, and clients drop such a
//! response. The address therefore travels in a control message (`IP_PKTINFO` in `ip(7)`, and RFC 3542, section 6).

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};

pub(in crate::edge) struct DnsSocket {
    socket: UdpSocket,
    pub(in crate::edge) bound: SocketAddr,
}

impl DnsSocket {
    pub(in crate::edge) fn new(socket: UdpSocket) -> io::Result<DnsSocket> {
        let bound = socket.local_addr()?;
        match bound.ip() {
            ip if !ip.is_unspecified() => {}
            IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            // This option also reports IPv4 addresses, in their mapped form.
            IpAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        Ok(DnsSocket { socket, bound })
    }

    /// Reads a datagram. Returns its size, its sender and, at a wildcard, the address to which it was sent.
    pub(in crate::edge) fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr, Option<IpAddr>)> {
        if !self.bound.ip().is_unspecified() {
            return self.socket.recv_from(buffer).map(|(count, peer)| (count, peer, None));
        }
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in6_pktinfo));
        let message =
            recvmsg::<SockaddrStorage>(self.socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
        let asked = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(IpAddr::from(info.ipi_addr.s_addr.to_ne_bytes())),
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
            _ => None,
        });
        let peer = message.address.and_then(|peer| {
            let v4 = peer.as_sockaddr_in().map(|it| SocketAddr::V4((*it).into()));
            v4.or_else(|| peer.as_sockaddr_in6().map(|it| SocketAddr::V6((*it).into())))
        });
        Ok((message.bytes, peer.ok_or(ErrorKind::InvalidData)?, asked))
    }

    /// Sends a datagram from an address that [`DnsSocket::receive`] has returned. The kernel refuses a broadcast or
    /// multicast address as the source, so questions to those get no response.
    pub(in crate::edge) fn send(&self, bytes: &[u8], from: Option<IpAddr>, to: SocketAddr) -> io::Result<usize> {
        let send_with = |control: ControlMessage<'_>| {
            let (parts, to) = ([IoSlice::new(bytes)], SockaddrStorage::from(to));
            Ok(sendmsg(self.socket.as_raw_fd(), &parts, &[control], MsgFlags::empty(), Some(&to))?)
        };
        match from {
            None => self.socket.send_to(bytes, to),
            Some(IpAddr::V4(from)) => send_with(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr { s_addr: u32::from_ne_bytes(from.octets()) },
                ipi_addr: in_addr { s_addr: 0 },
            })),
            Some(IpAddr::V6(from)) => send_with(ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_ifindex: 0,
                ipi6_addr: in6_addr { s6_addr: from.octets() },
            })),
        }
    }
}
