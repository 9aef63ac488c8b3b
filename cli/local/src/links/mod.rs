//! Links between the processes of a local cluster that can be cut or delayed, so that a drill or the fault harness needs no root.

mod control;
mod relay;
pub mod shapes;

pub use control::{RelayClient, RelayServer, serve};
pub use relay::{ClientIdentifier, RelayNetwork};

use crate::Result;
use crate::files::ProcessEntry;
use crate::layout::ProcessSpec;
use holdfast_common::config::options;
use std::collections::BTreeMap;

/// A process of the cluster: its role's first letter and number, `c1` or `w2`; or [`CLIENT`].
pub type LinkEnd = String;

/// The end of a link that stands for all clients.
pub const CLIENT: &str = "client";
/// The end of a link to a data port if the system does not tell which worker has connected.
pub const WORKERS: &str = "workers";

/// A process's name among links.
#[must_use]
pub fn link_end(entry: &ProcessEntry) -> LinkEnd {
    format!("{}{}", entry.role.chars().next().unwrap_or('x'), entry.id)
}

/// The links that are cut: all links of one process, or those between two.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkCut {
    pub end: LinkEnd,
    pub other: Option<LinkEnd>,
}

impl LinkCut {
    fn matches(&self, from: &str, to: &str) -> bool {
        match &self.other {
            None => from == self.end || to == self.end,
            Some(other) => (from == self.end && to == other) || (from == other && to == self.end),
        }
    }
}

/// A cluster's links, wherever their relays run.
pub enum ClusterLinks {
    InProcess(RelayNetwork),
    /// In the supervisor's process.
    Remote(RelayClient),
}

impl ClusterLinks {
    /// Cuts links.
    ///
    /// # Errors
    /// If the process that runs the relays does not respond.
    pub fn cut(&self, cut: &LinkCut) -> Result<()> {
        match self {
            Self::InProcess(net) => net.set(false, cut),
            Self::Remote(remote) => remote.cut(cut)?,
        }
        Ok(())
    }

    /// Heals them.
    ///
    /// # Errors
    /// If the process that runs the relays does not respond. The cuts of this process still heal when it exits.
    pub fn heal(&self, cut: &LinkCut) -> Result<()> {
        match self {
            Self::InProcess(net) => net.set(true, cut),
            Self::Remote(remote) => remote.heal()?,
        }
        Ok(())
    }

    /// Where clients reach each coordinator's RPC.
    ///
    /// # Errors
    /// If the process that runs the relays does not respond.
    pub fn for_clients(&self) -> Result<BTreeMap<LinkEnd, String>> {
        match self {
            Self::InProcess(net) => Ok(net.addresses(CLIENT)),
            Self::Remote(remote) => remote.addresses(),
        }
    }
}

/// Gives every process, and clients, a way of their own to every coordinator.
///
/// Coordinators bootstrap only if all have the same peer addresses, so the cluster must have been started before.
///
/// # Errors
/// If a port cannot be bound.
pub async fn through_relays(specs: &mut [ProcessSpec]) -> Result<RelayNetwork> {
    let mut net = RelayNetwork::default();
    let coordinators: Vec<(LinkEnd, u64, String)> = specs
        .iter()
        .filter_map(|s| Some((link_end(&s.entry), s.entry.id, s.entry.rpc.clone()?)))
        .collect();
    for (to, _, address) in &coordinators {
        net.link(CLIENT, to, address.clone()).await?;
    }
    for spec in specs.iter_mut() {
        let from = link_end(&spec.entry);
        let mut peers = Vec::new();
        for (to, id, address) in &coordinators {
            let seen = if *to == from {
                address.clone()
            } else {
                net.link(&from, to, address.clone()).await?
            };
            peers.push(format!("{id}@{seen}"));
        }
        spec.config.set(options::RAFT_PEERS.info.key, &peers.join(","))?;
    }
    Ok(net)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_meets_a_place_or_a_pair_both_ways() {
        let cut = |end: &str, other: Option<&str>| LinkCut {
            end: end.to_owned(),
            other: other.map(str::to_owned),
        };
        let alone = cut("c1", None);
        assert!(alone.matches("c1", "c2") && alone.matches("w1", "c1") && !alone.matches("c2", "c3"));
        let pair = cut("c1", Some("w2"));
        assert!(pair.matches("c1", "w2") && pair.matches("w2", "c1"));
        assert!(!pair.matches("c1", "c2") && !pair.matches("w2", "c2"));
    }
}
