//! Finds the user of a TCP connection from this machine.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

/// Whether the client at `peer`, which is connected to `local`, is root or this process's user.
#[cfg(target_os = "linux")]
pub(super) fn is_own(peer: SocketAddr, local: SocketAddr) -> io::Result<bool> {
    let user = user_of(peer, local)?;
    Ok(user.is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw()))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn is_own(_: SocketAddr, _: SocketAddr) -> io::Result<bool> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Whether this system names the users of connections to `address`. Some sandboxes lack the call.
pub(super) fn can_be_named(address: IpAddr) -> bool {
    let try_own_connection = || {
        let listener = TcpListener::bind((address, 0))?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        is_own(client.local_addr()?, listener.local_addr()?)
    };
    !is_unmapped_user() && try_own_connection().unwrap_or(false)
}

/// Whether this process has the number under which a user namespace shows all users that it does not map.
#[cfg(target_os = "linux")]
fn is_unmapped_user() -> bool {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let overflow_user = read("/proc/sys/kernel/overflowuid").trim().parse().unwrap_or(65534);
    let maps_all_users = read("/proc/self/uid_map").split_whitespace().eq(["0", "0", "4294967295"]);
    rustix::process::geteuid().as_raw() == overflow_user && !maps_all_users
}

#[cfg(not(target_os = "linux"))]
fn is_unmapped_user() -> bool {
    false
}

/// The owner of the client's socket. `None` unless that is established, because a closed one reports root.
#[cfg(target_os = "linux")]
fn user_of(peer: SocketAddr, local: SocketAddr) -> io::Result<Option<u32>> {
    use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
    use netlink_packet_sock_diag::SockDiagMessage;
    use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_ESTABLISHED};
    use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
    use netlink_sys::Socket;

    const NETLINK_SOCK_DIAG: i32 = 4;
    const ANY_COOKIE: [u8; 8] = [0xff; 8];
    let socket_id = SocketId {
        source_port: peer.port(),
        destination_port: local.port(),
        source_address: peer.ip(),
        destination_address: local.ip(),
        interface_id: 0,
        cookie: ANY_COOKIE,
    };
    let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family: if peer.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id,
    }));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);

    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    // Once it is connected to the kernel, no process can send it a reply. The kernel replies before `send` returns.
    socket.connect(&netlink_sys::SocketAddr::new(0, 0))?;
    socket.set_nonblocking(true)?;
    socket.send(&bytes, 0)?;
    let (bytes, _) = socket.recv_from_full()?;
    let reply = NetlinkMessage::<SockDiagMessage>::deserialize(&bytes).map_err(io::Error::other)?;
    match reply.payload {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => {
            Ok((found.header.state == TCP_ESTABLISHED).then_some(found.header.uid))
        }
        _ => Ok(None),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_an_established_socket_names_its_user() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let client = TcpStream::connect(local).unwrap();
        let (mut accepted, peer) = listener.accept().unwrap();
        assert_eq!(user_of(peer, local).unwrap(), Some(rustix::process::geteuid().as_raw()));
        drop(client);
        assert_eq!(io::Read::read(&mut accepted, &mut [0]).unwrap(), 0);
        assert!(!is_own(peer, local).unwrap());
    }
}
