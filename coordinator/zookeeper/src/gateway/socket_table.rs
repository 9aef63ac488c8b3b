//! Finds the processes at the other end of a connection within this machine, in Linux's `/proc`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

/// The state of a socket in the kernel's table.
const ESTABLISHED: &str = "01";

/// The inode of the socket at `client` that is connected to `server`. `None` if it is not in this network namespace.
pub(super) fn socket_inode(client: SocketAddr, server: SocketAddr) -> Option<u64> {
    // Java connects to an IPv4 address from an IPv6 socket.
    let tables = ["/proc/net/tcp6", "/proc/net/tcp"].into_iter();
    tables
        .filter_map(|path| std::fs::read_to_string(path).ok())
        .find_map(|table| find_inode(&table, client, server))
}

fn find_inode(table: &str, client: SocketAddr, server: SocketAddr) -> Option<u64> {
    let is = |text: &str, address: SocketAddr| {
        parse_address(text) == Some((address.ip().to_canonical(), address.port()))
    };
    table
        .lines()
        .find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, remote, ESTABLISHED, _, _, _, _, _, inode, ..]
                if is(local, client) && is(remote, server) =>
            {
                inode.parse().ok()
            }
            _ => None,
        })
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn parse_address(text: &str) -> Option<(IpAddr, u16)> {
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
    Some((ip, u16::from_str_radix(port, 16).ok()?))
}

/// The processes that have the socket open, of those whose descriptors this process may read.
pub(super) fn holders(inode: u64) -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| holds(*pid, inode)).collect()
}

pub(super) fn holds(pid: i32, inode: u64) -> bool {
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let mut descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.any(|descriptor| std::fs::read_link(descriptor.path()).is_ok_and(|target| target == socket))
}

/// Whether the numbers in `/proc` are those of this process's PID namespace. Otherwise they would name other processes.
pub(super) fn is_own_pid_namespace() -> bool {
    std::fs::read_link("/proc/self")
        .is_ok_and(|own| own.as_os_str() == std::process::id().to_string().as_str())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_client_end_of_a_connection_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let address = client.local_addr().unwrap();
        let inode = socket_inode(address, server).unwrap();
        assert_eq!(inode, rustix::fs::fstat(&client).unwrap().st_ino);
        assert_eq!(holders(inode), [std::process::id().cast_signed()]);
        drop(client);
        assert_eq!(socket_inode(address, server), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn an_ipv4_address_of_an_ipv6_socket_matches() {
        let table = "  0: 0000000000000000FFFF00000100007F:9C40 0000000000000000FFFF00000100007F:0885 01 \
                     00000000:00000000 00:00000000 00000000  1000        0 4711 1 0000000000000000 20 4 30 10 -1";
        let (client, server) = (
            "127.0.0.1:40000".parse().unwrap(),
            "127.0.0.1:2181".parse().unwrap(),
        );
        assert_eq!(find_inode(table, client, server), Some(4711));
        assert_eq!(find_inode(table, server, client), None);
    }
}
