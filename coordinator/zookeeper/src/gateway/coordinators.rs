//! The RPC addresses at which a gateway looks for the leader.

use std::collections::VecDeque;

/// Leaders that coordinators have named since the members were last heard of.
const REDIRECTS_MAX: usize = 16;

pub(super) struct KnownCoordinators {
    /// They stay, because they may be the only ones that this machine can reach.
    configured: Vec<String>,
    /// As the leader has last listed them.
    members: Vec<String>,
    redirects: VecDeque<String>,
}

impl KnownCoordinators {
    pub(super) fn new(configured: Vec<String>) -> Self {
        Self {
            configured,
            members: Vec::new(),
            redirects: VecDeque::new(),
        }
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let all = self.configured.iter().chain(&self.members).chain(&self.redirects);
        let mut addresses: Vec<String> = all.cloned().collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    pub(super) fn is_configured(&self, address: &str) -> bool {
        self.configured.iter().any(|known| known == address)
    }

    pub(super) fn set_members(&mut self, members: Vec<String>) {
        self.members = members;
        self.redirects.clear();
    }

    /// Returns whether the address is new.
    pub(super) fn add_redirect(&mut self, leader: &String) -> bool {
        if self.addresses().contains(leader) {
            return false;
        }
        if self.redirects.len() >= REDIRECTS_MAX {
            self.redirects.pop_front();
        }
        self.redirects.push_back(leader.clone());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_members_replace_all_that_was_learnt_before() {
        let list = |names: &str| -> Vec<String> { names.split(' ').map(str::to_owned).collect() };
        let mut known = KnownCoordinators::new(list("a b"));
        assert!(known.add_redirect(&"c".to_owned()) && !known.add_redirect(&"c".to_owned()));
        assert_eq!(known.addresses(), list("a b c"));
        known.set_members(list("b d"));
        known.set_members(list("b e f"));
        assert_eq!(known.addresses(), list("a b e f"));
    }
}
