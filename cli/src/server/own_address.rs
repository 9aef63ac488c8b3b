//! The settings that follow from the machine's addresses, so that all machines share one file.

use super::ServerRole;
use holdfast_common::config::address::is_loopback;
use holdfast_common::config::peers::host_of;
use holdfast_common::config::{ConfigError, Configuration, options, validation};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The address from which this machine reaches another. Nothing is sent.
pub(crate) fn towards(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Whether the address is one of this machine's.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    let mut interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    ip.is_loopback()
        || interfaces.any(|interface| {
            interface.address.is_some_and(|address| {
                address.as_sockaddr_in().is_some_and(|own| ip == own.ip())
                    || address.as_sockaddr_in6().is_some_and(|own| ip == own.ip())
            })
        })
}

fn resolve(address: &str) -> Option<SocketAddr> {
    holdfast_runtime::address_to_bind(address).ok()
}

/// The settings with what is not set and follows from the list of peers. Without a key, ports stay on loopback.
pub(crate) fn completed(role: ServerRole, config: &Configuration) -> Result<Configuration, ConfigError> {
    let mut all = config.clone();
    let Ok(peers) = validation::peers(config) else {
        return Ok(all);
    };
    let has_key = config.is_set(options::KEY_FILE.info.key);
    if role == ServerRole::Coordinator && !config.is_set(options::RAFT_ID.info.key) {
        let local = peers
            .iter()
            .filter(|(_, address)| resolve(address).is_some_and(|at| is_local(at.ip())));
        if let [(id, _)] = Vec::from_iter(local)[..] {
            all.set(options::RAFT_ID.info.key, &id.to_string())?;
        }
    }
    let (key, host) = match role {
        ServerRole::Coordinator => {
            let own = || Some(host_of(&validation::own_entry(&all).ok()?.1)?.to_owned());
            (options::REST_ADDRESS.info.key, own())
        }
        ServerRole::Worker if has_key && !config.is_set(options::TM_HOST.info.key) => {
            let mut routes = peers.values().filter_map(|address| towards(resolve(address)?));
            let own = routes.find(|ip| !ip.is_loopback());
            (options::TM_HOST.info.key, own.map(|ip| ip.to_string()))
        }
        ServerRole::Worker | ServerRole::Gateway => return Ok(all),
    };
    if let Some(host) = host.filter(|host| has_key && !config.is_set(key) && !is_loopback(host)) {
        all.set(key, &host)?;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn coordinator(pairs: &[(&str, &str)]) -> Configuration {
        completed(
            ServerRole::Coordinator,
            &Configuration::from_pairs(pairs.iter().copied()).unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn a_coordinator_is_the_one_peer_on_its_machine() {
        let id = |peers| {
            coordinator(&[(options::RAFT_PEERS.info.key, peers)])
                .get(&options::RAFT_ID)
                .ok()
        };
        assert_eq!(id("1@192.0.2.1:1,2@127.0.0.1:1"), Some(2));
        assert_eq!(id("1@127.0.0.1:1,2@127.0.0.1:2"), None);
        assert_eq!(id("1@192.0.2.1:1"), None);
    }

    #[test]
    fn only_a_key_moves_rest_from_loopback() {
        let pairs = [
            (options::RAFT_PEERS.info.key, "1@192.0.2.1:1"),
            (options::RAFT_ID.info.key, "1"),
            (options::KEY_FILE.info.key, "/join.token"),
        ];
        assert_eq!(
            coordinator(&pairs).get(&options::REST_ADDRESS).unwrap(),
            "192.0.2.1"
        );
        assert_eq!(
            coordinator(&pairs[..2]).get(&options::REST_ADDRESS).unwrap(),
            "127.0.0.1"
        );
    }
}
