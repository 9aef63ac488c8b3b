//! The network of a run without root: applies the switch's rules to a [`RelayNetwork`], in which every process reaches every
//! coordinator through a relay of its own.
//!
//! A relay carries a stream, not packets. It holds what a rule drops, and ignores other rules.
//! Rows between workers pass no relay.

use super::links::Rule;
use super::{NodeAddresses, Role};
use crate::plan::Plane;
use anyhow::Result;
use holdfast_local::links::{LinkEnd, RelayNetwork};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use tokio::runtime::{Builder, Runtime};

/// The relays of a run; dropped, all connections end.
pub struct Relays {
    /// A link's ends are the node that connects and the address that it reaches, because a rule can mean one port alone.
    network: RelayNetwork,
    places: Vec<NodeAddresses>,
    /// Where a process connects to reach an address.
    listen_addresses: BTreeMap<(usize, SocketAddr), SocketAddr>,
    runtime: Option<Runtime>,
}

/// A node's addresses that a plane's rules affect if the node is a coordinator.
fn addresses(place: &NodeAddresses, plane: Plane) -> Vec<SocketAddr> {
    match plane {
        Plane::Any => [place.main, place.rest]
            .into_iter()
            .chain(place.zookeeper)
            .collect(),
        Plane::Control => vec![place.main],
        Plane::Data | Plane::DataPort | Plane::Storage => Vec::new(),
    }
}

impl Relays {
    /// Opens a relay from every process to each address of every other coordinator.
    ///
    /// # Errors
    /// If a port cannot be bound.
    pub fn start(places: &[NodeAddresses]) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("relays")
            .enable_all()
            .build()?;
        // No relay may get a port that a process will bind in a moment.
        let wanted = places.iter().flat_map(|place| addresses(place, Plane::Any));
        let _reserved: Vec<_> = wanted.map(TcpListener::bind).collect();
        let mut network = RelayNetwork::default();
        let mut listen_addresses = BTreeMap::new();
        for (from, client) in places
            .iter()
            .enumerate()
            .filter(|(_, place)| place.role != Role::Objects)
        {
            let servers = places
                .iter()
                .filter(|place| place.role == Role::Coordinator && place.name != client.name);
            for target in servers.flat_map(|server| addresses(server, Plane::Any)) {
                let end = target.to_string();
                let relay = runtime.block_on(network.link(&client.name, &end, end.clone()))?;
                listen_addresses.insert((from, target), relay.parse()?);
            }
        }
        Ok(Self {
            network,
            places: places.to_vec(),
            listen_addresses,
            runtime: Some(runtime),
        })
    }

    /// Where a process connects to reach an address.
    #[must_use]
    pub fn listen_address(&self, from: usize, target: SocketAddr) -> Option<SocketAddr> {
        self.listen_addresses.get(&(from, target)).copied()
    }

    /// The directions that carry a node's bytes to another: its requests, and its responses.
    fn directions(&self, from: usize, to: usize, plane: Plane) -> impl Iterator<Item = (LinkEnd, LinkEnd)> {
        let (sender, receiver) = (&self.places[from], &self.places[to]);
        let requests = addresses(receiver, plane)
            .into_iter()
            .map(|port| (sender.name.clone(), port.to_string()));
        let responses = addresses(sender, plane)
            .into_iter()
            .map(|port| (port.to_string(), receiver.name.clone()));
        requests.chain(responses)
    }

    /// Adds the rules of one fault to directed links in one moment.
    pub fn add(&self, rules: &[(usize, usize, Rule)]) {
        for of_fault in rules.chunk_by(|one, next| one.2.fault == next.2.fault) {
            let dropping = of_fault.iter().filter(|(_, _, rule)| rule.drop);
            let directions: Vec<_> = dropping
                .flat_map(|(from, to, rule)| self.directions(*from, *to, rule.plane))
                .collect();
            self.network.block(of_fault[0].2.fault, &directions);
        }
    }

    /// Removes the rules of a fault.
    pub fn remove(&self, fault: u64) {
        self.network.unblock(fault);
    }

    /// Removes all rules.
    pub fn clear(&self) {
        self.network.unblock_all();
    }

    /// How often rules met something on these links so far, and how often they held it. For relays, these are the same.
    #[must_use]
    pub fn met(&self, links: &[(usize, usize)]) -> (u64, u64) {
        let directions: Vec<_> = links
            .iter()
            .flat_map(|(from, to)| self.directions(*from, *to, Plane::Any))
            .collect();
        let held = self.network.held(&directions);
        (held, held)
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpStream;

    fn pass(from: &mut TcpStream, to: &mut TcpStream) {
        from.write_all(b"x").unwrap();
        to.read_exact(&mut [0]).unwrap();
    }

    #[test]
    fn a_rule_holds_only_its_direction_and_its_plane() {
        let servers = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let address = |server: usize| servers[server].local_addr().unwrap();
        let place = |name: &str, role, first| NodeAddresses {
            name: name.into(),
            role,
            number: 1,
            namespace: None,
            main: address(first),
            rest: address(first + 1),
            zookeeper: None,
        };
        let relays =
            Relays::start(&[place("c1", Role::Coordinator, 0), place("w1", Role::Worker, 2)]).unwrap();
        assert_eq!(
            relays.listen_address(0, address(2)),
            None,
            "workers are reached directly"
        );
        let [mut rpc, mut rest] = [0, 1].map(|server| {
            let near = TcpStream::connect(relays.listen_address(1, address(server)).unwrap()).unwrap();
            (near, servers[server].accept().unwrap().0)
        });

        relays.add(&[(0, 1, Rule::cut(9, Plane::Control))]);
        pass(&mut rpc.0, &mut rpc.1);
        pass(&mut rest.1, &mut rest.0);
        assert_eq!(relays.met(&[(0, 1), (1, 0)]), (0, 0));
        rpc.1.write_all(b"held").unwrap();
        while relays.met(&[(0, 1)]).1 == 0 {
            std::thread::yield_now();
        }

        relays.remove(9);
        let mut buffer = [0; 4];
        rpc.0.read_exact(&mut buffer).unwrap();
        assert_eq!(&buffer, b"held");
    }
}
