//! Finds the other end of a TCP connection within this machine, in the kernel's table of sockets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A socket that a process has open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenSocket {
    /// The user who has created it.
    pub uid: u32,
    pub inode: u64,
}

/// The socket at `client` that is connected to `server`. `None` if it is not in this network namespace, or is closed.
///
/// Reading `/proc/net/tcp` takes milliseconds, so that is left to kernels without `sock_diag`, such as gVisor.
#[must_use]
pub fn find(client: SocketAddr, server: SocketAddr) -> Option<OpenSocket> {
    let [client, server] = [client, server].map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
    // Java connects to an IPv4 address from an IPv6 socket.
    let mut tables = ["/proc/net/tcp6", "/proc/net/tcp"].into_iter();
    let in_tables =
        || tables.find_map(|path| find_in_table(&std::fs::read_to_string(path).ok()?, client, server));
    // A closed socket stays in the table for a while, without an inode and as root's.
    ask_kernel(client, server)
        .or_else(in_tables)
        .filter(|socket| socket.inode != 0)
}

/// Sends one `inet_diag_req_v2`, and reads its `inet_diag_msg`: see sock_diag(7).
#[cfg(target_os = "linux")]
fn ask_kernel(client: SocketAddr, server: SocketAddr) -> Option<OpenSocket> {
    use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
    const REQUEST_BYTES: u32 = 72;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    /// Offsets in the response.
    const TYPE: usize = 4;
    const REMOTE_PORT: usize = 22;
    const UID: usize = 80;
    const INODE: usize = 84;
    let octets = |at: SocketAddr| match at.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = match client {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let (sequence_and_pid, all_states, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_pid,
        &[u8::try_from(family.as_raw()).ok()?, IPPROTO_TCP, 0, 0],
        &all_states,
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &octets(client),
        &octets(server),
        &any_interface,
        &no_cookie,
    ];
    let protocol = Some(netlink::SOCK_DIAG);
    let socket = net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        protocol,
    )
    .ok()?;
    net::send(&socket, &request.concat(), SendFlags::empty()).ok()?;
    let mut response = [0_u8; 512];
    // The kernel has responded when `send` returns.
    net::recv(&socket, &mut response[..], RecvFlags::DONTWAIT).ok()?;
    let number = |at: usize| Some(u32::from_ne_bytes(*response[at..].first_chunk()?));
    // Without such a connection, the kernel responds with an error, or with a listener at the client's address.
    let is_found = response[TYPE..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())
        && response[REMOTE_PORT..].starts_with(&server.port().to_be_bytes());
    is_found.then_some(OpenSocket {
        uid: number(UID)?,
        inode: number(INODE)?.into(),
    })
}

#[cfg(not(target_os = "linux"))]
fn ask_kernel(_: SocketAddr, _: SocketAddr) -> Option<OpenSocket> {
    None
}

fn find_in_table(table: &str, client: SocketAddr, server: SocketAddr) -> Option<OpenSocket> {
    let is = |text: &str, address: SocketAddr| parse_address(text) == Some(address);
    table
        .lines()
        .find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, remote, _, _, _, _, uid, _, inode, ..] if is(local, client) && is(remote, server) => {
                Some(OpenSocket {
                    uid: uid.parse().ok()?,
                    inode: inode.parse().ok()?,
                })
            }
            _ => None,
        })
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::with_capacity(16);
    for start in (0..words.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(words.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(octets) => IpAddr::V4(Ipv4Addr::from(octets)),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_client_end_of_a_connection_is_found_until_it_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let address = client.local_addr().unwrap();
        let expected = OpenSocket {
            uid: rustix::process::geteuid().as_raw(),
            inode: rustix::fs::fstat(&client).unwrap().st_ino,
        };
        assert_eq!(find(address, server), Some(expected));
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        assert!(find_in_table(&table, address, server).is_none_or(|found| found == expected));
        // A listener is no client.
        assert_eq!(find(server, "127.0.0.1:1".parse().unwrap()), None);
        drop(client);
        assert_eq!(find(address, server), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn an_ipv4_address_of_an_ipv6_socket_matches() {
        let table = "  0: 0000000000000000FFFF00000100007F:9C40 0000000000000000FFFF00000100007F:0885 01 \
                     00000000:00000000 00:00000000 00000000  1000        0 4711 1 0000000000000000 20 4 30 10 -1";
        let client = "127.0.0.1:40000".parse().unwrap();
        let server = "127.0.0.1:2181".parse().unwrap();
        let expected = OpenSocket {
            uid: 1000,
            inode: 4711,
        };
        assert_eq!(find_in_table(table, client, server), Some(expected));
        assert_eq!(find_in_table(table, server, client), None);
    }
}
