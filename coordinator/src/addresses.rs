//! A coordinator's bind addresses and advertised addresses. They differ behind a port mapping and with a wildcard bind
//! address.

use crate::run::CoordinatorError;
use holdfast_common::NodeId;
use holdfast_common::config::address::{is_loopback, join};
use holdfast_common::config::peers::{host_of, parse_peers};
use holdfast_common::config::{ConfigOption, Configuration, options, validation};
use holdfast_raft::MemberAddr;
use holdfast_runtime::BoundListener;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::TcpListener;

/// A coordinator's addresses, as its settings have them.
#[derive(Debug)]
pub(crate) struct Addresses {
    /// Where others reach the first members; the REST address is known of this one only.
    pub(crate) peers: BTreeMap<NodeId, MemberAddr>,
    pub(crate) rpc: BindAddress,
    pub(crate) rest: BindAddress,
    /// REST is on loopback by default, while the other coordinators look for it at another host.
    pub(crate) is_rest_address_missing: bool,
}

#[derive(Debug)]
pub(crate) struct BindAddress {
    /// `host:port`.
    pub(crate) address: String,
    /// The key that decides the port.
    port_key: &'static str,
    /// The key that names another host.
    host_key: &'static str,
}

impl Addresses {
    /// Of this coordinator, with its number.
    pub(crate) fn read(config: &Configuration) -> Result<(NodeId, Self), CoordinatorError> {
        let (id, own) = validation::own_entry(config)?;
        let rest_host = config.get(&options::REST_ADDRESS)?;
        let rest = (rest_host, config.get(&options::REST_PORT)?);
        // Without a configured REST host, the RPC host is advertised, because the default, `127.0.0.1`, would point others at
        // themselves.
        let advertised_host = match config.is_set(options::REST_ADDRESS.info.key) {
            true => rest.0.as_str(),
            false => host_of(&own).unwrap_or_default(),
        };
        let advertised = join(advertised_host, rest.1);
        let rest_peers = config.get_optional(&options::RAFT_REST_PEERS)?;
        let listed = rest_peers.and_then(|list| parse_peers(&list).ok()?.remove(&id));
        let expected_host = listed.as_deref().and_then(host_of).unwrap_or(advertised_host);
        let is_rest_address_missing = !config.is_set(options::REST_ADDRESS.info.key)
            && !config.is_set(options::REST_BIND_ADDRESS.info.key)
            && !is_loopback(expected_host);
        let address = |(peer, rpc): (NodeId, String)| {
            let rest = if peer == id {
                advertised.clone()
            } else {
                String::new()
            };
            (peer, MemberAddr { rpc, rest })
        };
        let peers = validation::peers(config)?.into_iter().map(address).collect();
        let has_own_keys = config.is_set(options::JOBMANAGER_ADDRESS.info.key)
            || config.is_set(options::JOBMANAGER_PORT.info.key);
        let rpc = if has_own_keys {
            (
                config.get(&options::JOBMANAGER_ADDRESS)?,
                config.get(&options::JOBMANAGER_PORT)?,
            )
        } else {
            split(&own).ok_or_else(|| CoordinatorError::Setting(format!("invalid address '{own}'")))?
        };
        let (rpc_host, rpc_port) = (&options::JOBMANAGER_BIND_HOST, &options::JOBMANAGER_BIND_PORT);
        let (rest_host, rest_port) = (&options::REST_BIND_ADDRESS, &options::REST_BIND_PORT);
        let addresses = Self {
            peers,
            rpc: BindAddress::read(config, rpc, (rpc_host, rpc_port), &options::JOBMANAGER_PORT)?,
            rest: BindAddress::read(config, rest, (rest_host, rest_port), &options::REST_PORT)?,
            is_rest_address_missing,
        };
        Ok((id, addresses))
    }
}

/// The `host:port`s that a coordinator binds for RPC and for REST.
///
/// # Errors
/// If a setting is missing or invalid.
pub fn bind_addresses(config: &Configuration) -> Result<(String, String), CoordinatorError> {
    let (_, addresses) = Addresses::read(config)?;
    Ok((addresses.rpc.address, addresses.rest.address))
}

impl BindAddress {
    /// The advertised address, overridden by the `bind` keys.
    fn read(
        config: &Configuration,
        (host, port): (String, u16),
        bind: (&ConfigOption<String>, &ConfigOption<u16>),
        port_option: &ConfigOption<u16>,
    ) -> Result<Self, CoordinatorError> {
        let bind_host = config.get_optional(bind.0)?;
        let bind_port = config.get_optional(bind.1)?;
        let port_key = match bind_port {
            Some(_) => bind.1.info.key,
            None => port_option.info.key,
        };
        Ok(Self {
            address: join(&bind_host.unwrap_or(host), bind_port.unwrap_or(port)),
            port_key,
            host_key: bind.0.info.key,
        })
    }

    /// Listens for REST; `None` in a simulator, which asks for jobs without HTTP.
    pub(crate) fn listen_http(&self) -> Result<Option<tokio::net::TcpListener>, CoordinatorError> {
        if holdfast_runtime::is_simulated() {
            return Ok(None);
        }
        let listening = tokio::net::TcpListener::from_std(self.bind()?);
        listening.map(Some).map_err(|e| self.refuse(e.to_string()))
    }

    pub(crate) async fn listen(&self) -> Result<BoundListener, CoordinatorError> {
        match holdfast_runtime::bind_simulated(&self.address).await {
            Some(bound) => bound.map_err(|e| self.refuse(e.to_string())),
            None => self.bind().map(BoundListener::from),
        }
    }

    fn bind(&self) -> Result<TcpListener, CoordinatorError> {
        let broken = |e: std::io::Error| self.refuse(e.to_string());
        let socket = holdfast_runtime::resolver::own_address(&self.address).map_err(broken)?;
        let listener = TcpListener::bind(socket).map_err(|error| {
            self.refuse(match error.kind() {
                ErrorKind::AddrInUse => {
                    "the port is in use by another process; stop that one or configure another port"
                        .to_owned()
                }
                ErrorKind::AddrNotAvailable => format!(
                    "it is not a local address; if others reach this machine at that address, set '{}' to a \
                     local one",
                    self.host_key
                ),
                _ => error.to_string(),
            })
        })?;
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        holdfast_runtime::warn_if_loopback(host, socket.ip(), self.host_key);
        listener.set_nonblocking(true).map_err(broken)?;
        Ok(listener)
    }

    fn refuse(&self, reason: String) -> CoordinatorError {
        CoordinatorError::Listen {
            address: self.address.clone(),
            key: self.port_key,
            reason,
        }
    }
}

/// Whether only this machine reaches the listener. A simulated machine has no loopback.
pub(crate) fn is_on_loopback(listener: &BoundListener) -> bool {
    match listener {
        BoundListener::Tcp(tcp) => tcp
            .local_addr()
            .is_ok_and(|bound| bound.ip().to_canonical().is_loopback()),
        BoundListener::Simulated(_) => false,
    }
}

/// Host and port of `host:port`.
fn split(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    (!host.is_empty()).then(|| (host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const PEERS: (&str, &str) = ("high-availability.raft.peers", "1@c1:7101,2@c2:7101");
    const ID: (&str, &str) = ("high-availability.raft.id", "1");

    fn read(pairs: &[(&str, &str)]) -> Result<Addresses, CoordinatorError> {
        let all = [PEERS, ID].into_iter().chain(pairs.iter().copied());
        Addresses::read(&Configuration::from_pairs(all).unwrap()).map(|(_, addresses)| addresses)
    }

    fn bound(pairs: &[(&str, &str)]) -> (String, String) {
        let addresses = read(pairs).unwrap();
        (addresses.rpc.address, addresses.rest.address)
    }

    #[test]
    fn what_is_advertised_is_bound_unless_another_address_is_named() {
        let both = |rpc: &str, rest: &str| (rpc.to_owned(), rest.to_owned());
        assert_eq!(bound(&[]), both("c1:7101", "127.0.0.1:8081"));
        assert_eq!(
            bound(&[("jobmanager.rpc.port", "7201"), ("rest.address", "c1")]),
            both("127.0.0.1:7201", "c1:8081")
        );
        assert_eq!(
            bound(&[("jobmanager.bind-host", "0.0.0.0"), ("rest.bind-address", "::")]),
            both("0.0.0.0:7101", "[::]:8081")
        );
        assert_eq!(
            bound(&[("jobmanager.rpc.bind-port", "1"), ("rest.bind-port", "2")]),
            both("c1:1", "127.0.0.1:2")
        );
    }

    #[test]
    fn advertised_addresses_do_not_depend_on_bind_addresses() {
        let addresses = read(&[
            ("rest.address", "c1"),
            ("rest.port", "80"),
            ("rest.bind-address", "0.0.0.0"),
            ("rest.bind-port", "8081"),
            ("jobmanager.bind-host", "0.0.0.0"),
        ])
        .unwrap();
        let own = &addresses.peers[&NodeId(1)];
        assert_eq!((own.rpc.as_str(), own.rest.as_str()), ("c1:7101", "c1:80"));
        let unnamed = read(&[("rest.bind-address", "0.0.0.0")]).unwrap();
        assert_eq!(unnamed.peers[&NodeId(1)].rest, "c1:8081");
        assert_eq!(addresses.rest.address, "0.0.0.0:8081");
    }

    #[test]
    fn a_rest_address_is_missing_only_if_no_setting_explains_the_default() {
        assert!(read(&[]).unwrap().is_rest_address_missing);
        for (key, value, is_missing) in [
            ("high-availability.raft.rest-peers", "1@c1:80,2@c2:80", true),
            ("high-availability.raft.rest-peers", "1@127.0.0.1:80", false),
            ("high-availability.raft.peers", "1@127.0.0.1:7101", false),
            ("rest.address", "c1", false),
            ("rest.bind-address", "127.0.0.1", false),
        ] {
            let found = read(&[(key, value)]).unwrap().is_rest_address_missing;
            assert_eq!(found, is_missing, "{key}: {value}");
        }
    }

    #[test]
    fn every_address_of_a_machine_is_bound_and_not_advertised() {
        let wildcard = read(&[("rest.address", "0.0.0.0")]).unwrap();
        assert_eq!(wildcard.rest.address, "0.0.0.0:8081");
        assert_eq!(wildcard.peers[&NodeId(1)].rest, "c1:8081");
        let listed = [("high-availability.raft.peers", "1@0.0.0.0:7101")];
        let error = read(&listed).unwrap_err().to_string();
        assert!(error.contains("'jobmanager.bind-host'"), "{error}");
        // The advertised address is the one in the peer list.
        let (rpc, _) = bound(&[("jobmanager.rpc.address", "0.0.0.0")]);
        assert_eq!(rpc, "0.0.0.0:6123");
    }

    #[test]
    fn peers_are_read_and_bad_lists_refused_with_the_item() {
        let with = |list| read(&[("high-availability.raft.peers", list)]);
        let peers = with("1@a:7101, 2@b:7102").unwrap().peers;
        assert_eq!(peers[&NodeId(1)].rest, "a:8081");
        assert_eq!(peers[&NodeId(2)].rpc, "b:7102");
        for (bad, hint) in [
            ("1@a:7101,x", "'x'"),
            ("1@a:99999", "id@host:port"),
            ("1@a:1,1@b:2", "'1@b:2': duplicate id"),
            ("1@a:1,2@a:1", "duplicate address a:1"),
            ("", "no coordinator"),
        ] {
            let error = with(bad).unwrap_err().to_string();
            assert!(error.contains(hint), "{bad}: {error}");
        }
        let error = read(&[("high-availability.raft.peers", "2@c2:7101")]).unwrap_err();
        assert!(error.to_string().contains("id 1"), "{error}");
    }

    #[test]
    fn a_port_in_use_is_named_with_its_key() {
        let place = |port: u16| BindAddress {
            address: format!("127.0.0.1:{port}"),
            port_key: "rest.port",
            host_key: "rest.bind-address",
        };
        let first = place(0).bind().unwrap();
        let taken = place(first.local_addr().unwrap().port());
        let error = taken.bind().unwrap_err().to_string();
        assert!(error.contains("rest.port") && error.contains("in use"), "{error}");
    }

    #[test]
    fn an_address_of_another_machine_is_answered_with_the_key_to_set() {
        // Reserved for documentation: no machine has it.
        let place = BindAddress {
            address: "192.0.2.1:0".to_owned(),
            port_key: "rest.port",
            host_key: "rest.bind-address",
        };
        let error = place.bind().unwrap_err().to_string();
        assert!(error.contains("'rest.bind-address'"), "{error}");
    }
}
