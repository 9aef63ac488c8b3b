//! The addresses that a user types, and the one by which others reach this machine.

use crate::error::CliError;
use crate::server::own_address::{is_local, towards};
use holdfast_common::config::address::{bare, is_unspecified, join};
use holdfast_common::config::peers::host_of;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

pub(super) const DEFAULT_REST_PORT: u16 = 8081;

/// Documentation addresses, which only a default route matches. Nothing is sent to them.
const ELSEWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// The address that this machine advertises.
pub(super) struct OwnAddress {
    /// A name, or an IP address without brackets.
    pub(super) host: String,
    pub(super) ip: IpAddr,
    /// False behind NAT.
    pub(super) is_local: bool,
}

impl OwnAddress {
    pub(super) fn named(host: &str) -> Result<Self, CliError> {
        let host = bare(host);
        if is_unspecified(host) || !is_host(host) {
            return Err(CliError::usage(format!(
                "invalid --address '{host}'; expected the IP address or name by which the other machines reach this one, \
                 without a port"
            )));
        }
        let ip = resolve(host, "Use --address with this machine's IP address")?;
        Ok(Self {
            host: host.to_owned(),
            ip,
            is_local: is_local(ip),
        })
    }

    /// The local end of the route to a coordinator.
    pub(super) fn towards(endpoint: &str) -> Result<Self, CliError> {
        let targets = endpoint.to_socket_addrs().into_iter().flatten();
        let found = targets.into_iter().find_map(towards);
        let missing = || {
            CliError::usage(format!(
                "there is no route to {endpoint}: name this machine with --address HOST"
            ))
        };
        Self::named(&found.ok_or_else(missing)?.to_canonical().to_string())
    }

    /// The local end of the default route, else the only address.
    pub(super) fn by_default() -> Result<Self, CliError> {
        let routed = ELSEWHERE
            .into_iter()
            .filter_map(|ip| towards(SocketAddr::new(ip, DEFAULT_REST_PORT)));
        let found = match routed.into_iter().find(is_reachable) {
            Some(ip) => vec![ip],
            None => interface_addresses(),
        };
        let reason = match found.as_slice() {
            [only] => return Self::named(&only.to_string()),
            [] => "only loopback addresses".to_owned(),
            several => {
                let several: Vec<String> = several.iter().map(IpAddr::to_string).collect();
                format!("no default route and several addresses ({})", several.join(", "))
            }
        };
        Err(CliError::usage(format!(
            "this machine has {reason}: use --address HOST for the address by which the other machines reach it"
        )))
    }

    pub(super) fn wildcard(&self) -> &'static str {
        if self.ip.is_ipv6() { "::" } else { "0.0.0.0" }
    }
}

fn is_reachable(ip: &IpAddr) -> bool {
    !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// The addresses beyond loopback: those of IPv4, if there is one.
fn interface_addresses() -> Vec<IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    });
    let (v4, v6): (Vec<_>, Vec<_>) = addresses.filter(is_reachable).partition(IpAddr::is_ipv4);
    if v4.is_empty() { v6 } else { v4 }
}

fn is_host(host: &str) -> bool {
    let is_name = host
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    host.parse::<IpAddr>().is_ok() || is_name && !host.is_empty()
}

/// The IP addresses of a host; none if the lookup fails.
pub(super) fn lookup(host: &str) -> Vec<IpAddr> {
    let found = (bare(host), 0).to_socket_addrs().into_iter().flatten();
    found.map(|address| address.ip().to_canonical()).collect()
}

/// The address of a host that several machines use. A literal loopback address is meant as such, but a name for one is a mistake.
pub(super) fn resolve(host: &str, remedy: &str) -> Result<IpAddr, CliError> {
    let is_literal = bare(host).parse::<IpAddr>().is_ok();
    let finding = match lookup(host).first() {
        Some(ip) if is_literal || !ip.is_loopback() => return Ok(*ip),
        Some(ip) => {
            format!("resolves to the loopback address {ip} on this machine, which no other machine reaches")
        }
        None => "does not resolve on this machine".to_owned(),
    };
    Err(CliError::usage(format!(
        "the name '{host}' {finding}. {remedy}, or correct /etc/hosts or DNS"
    )))
}

/// Reads `HOST[:PORT][,…]`, with or without a scheme, into `host:port`s.
pub(super) fn endpoints(text: &str) -> Result<Vec<String>, CliError> {
    let endpoint = |part: &str| {
        let address = part.strip_prefix("https://").or(part.strip_prefix("http://"));
        let address = address.unwrap_or(part).trim_end_matches('/');
        match host_of(address) {
            _ if is_host(bare(address)) => Ok(join(address, DEFAULT_REST_PORT)),
            Some(host) if is_host(bare(host)) => Ok(address.to_owned()),
            _ => Err(CliError::usage(format!(
                "invalid address '{part}'; expected HOST or HOST:PORT"
            ))),
        }
    };
    text.split(',').map(str::trim).map(endpoint).collect()
}

/// The host of `host:port`, without brackets: the name of a machine.
pub(super) fn machine_name(address: &str) -> &str {
    bare(host_of(address).unwrap_or(address))
}

/// An endpoint as a user types it.
pub(super) fn typed(endpoint: &str) -> &str {
    endpoint
        .strip_suffix(&format!(":{DEFAULT_REST_PORT}"))
        .unwrap_or(endpoint)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_host_gets_the_default_port() {
        assert_eq!(
            endpoints("a, b:1,https://c/,fd00::1,[fd00::2]:2").unwrap(),
            ["a:8081", "b:1", "c:8081", "[fd00::1]:8081", "[fd00::2]:2"]
        );
        for bad in ["", "a,", "a:0", "a:x", "a/b", "ftp://a:1"] {
            assert!(endpoints(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_a_literal_may_be_loopback() {
        assert!(OwnAddress::named("127.0.0.2").is_ok());
        for bad in ["localhost", "0.0.0.0", "a:1"] {
            assert!(OwnAddress::named(bad).is_err(), "{bad}");
        }
    }
}
