//! Hosts and ports as people write them: what a process binds, and what it advertises.

use std::net::IpAddr;

/// `host:port`. An IPv6 address gets the brackets that it lacks.
#[must_use]
pub fn join(host: &str, port: u16) -> String {
    match bare(host).parse::<IpAddr>() {
        Ok(IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// The host without the brackets of IPv6, as name resolution wants it.
#[must_use]
pub fn bare(host: &str) -> &str {
    let inner = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    inner.unwrap_or(host)
}

/// Whether a host is a wildcard address, like `0.0.0.0` and `::`.
#[must_use]
pub fn is_unspecified(host: &str) -> bool {
    let ip = bare(host).parse::<IpAddr>();
    ip.is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

/// Whether a host is this machine as it calls itself, so that no other one reaches it there.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    let ip = bare(host).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// A wildcard address where other processes need one to connect to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "other processes cannot connect to {host}; use the address at which they reach this process, and set '{bind_key}' to {host}"
)]
pub struct WildcardAddressError {
    host: String,
    bind_key: &'static str,
}

/// Checks a host that is advertised to other processes. `bind_key` is the setting that takes a wildcard address.
///
/// # Errors
/// If it is a wildcard address: the other processes would connect to themselves.
pub fn check_advertised(host: &str, bind_key: &'static str) -> Result<(), WildcardAddressError> {
    if is_unspecified(host) {
        return Err(WildcardAddressError {
            host: host.to_owned(),
            bind_key,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_joined_and_ipv6_gets_brackets() {
        for (host, joined) in [
            ("127.0.0.1", "127.0.0.1:1"),
            ("coordinator-1", "coordinator-1:1"),
            ("::1", "[::1]:1"),
            ("[::1]", "[::1]:1"),
        ] {
            assert_eq!(join(host, 1), joined);
        }
        assert_eq!((bare("[::1]"), bare("a")), ("::1", "a"));
        for (host, local) in [
            ("LocalHost", true),
            ("127.0.1.1", true),
            ("[::1]", true),
            ("10.0.0.1", false),
        ] {
            assert_eq!(is_loopback(host), local, "{host}");
        }
    }

    #[test]
    fn an_address_of_no_machine_is_not_told_to_others() {
        for host in ["0.0.0.0", "::", "[::]", "::ffff:0.0.0.0"] {
            let error = check_advertised(host, "rest.bind-address")
                .expect_err(host)
                .to_string();
            assert!(
                error.contains(&format!("set 'rest.bind-address' to {host}")),
                "{error}"
            );
        }
        for host in ["127.0.0.1", "::1", "holdfast-0.holdfast"] {
            assert_eq!(check_advertised(host, "rest.bind-address"), Ok(()));
        }
    }
}
