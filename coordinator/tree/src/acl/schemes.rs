//! The schemes of ACL entries: which ids are valid, and whom they include.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use holdfast_proto::zookeeper as pb;

/// The SASL user whom every entry of the scheme `sasl` includes.
const SASL_SUPERUSER: &str = "super";

/// The attribute names that Java's `X500Principal` accepts besides numeric ones.
const X500_KEYWORDS: &str = "CN C L ST S O OU T IP STREET DC DNQUALIFIER DNQ SURNAME GIVENNAME INITIALS GENERATION EMAIL EMAILADDRESS UID SERIALNUMBER";

/// To whom an entry grants its permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Grantee {
    Anyone,
    Network {
        address: IpAddr,
        prefix_bits: u32,
    },
    /// The identity that has the entry's scheme and id.
    Named,
    Nobody,
}

impl Grantee {
    fn of(entry: &pb::AclEntry) -> Self {
        match entry.scheme.as_str() {
            "world" if entry.id == "anyone" => Self::Anyone,
            "ip" => parse_network(&entry.id).unwrap_or(Self::Nobody),
            "digest" | "sasl" | "x509" => Self::Named,
            _ => Self::Nobody,
        }
    }
}

/// An ACL's permissions by grantee. A check then costs a search for each identity, and not a comparison with every entry: one
/// `multi` can ask for 45,000 checks, while the log waits.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Grants {
    /// Of `world:anyone`, which decide most checks.
    pub(super) public: i32,
    /// Of all entries with the scheme `sasl`.
    sasl: i32,
    /// The index of an entry, and the permissions of all entries with its scheme and id. Sorted by scheme and id.
    named: Vec<(usize, i32)>,
    networks: Vec<NetworkGrant>,
}

#[derive(Debug, PartialEq, Eq)]
struct NetworkGrant {
    address: IpAddr,
    prefix_bits: u32,
    permissions: i32,
}

impl NetworkGrant {
    fn includes(&self, client: IpAddr) -> bool {
        let common_bits = match (self.address, client) {
            (IpAddr::V4(network), IpAddr::V4(client)) => {
                (network.to_bits() ^ client.to_bits()).leading_zeros()
            }
            (IpAddr::V6(network), IpAddr::V6(client)) => {
                (network.to_bits() ^ client.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        common_bits >= self.prefix_bits
    }
}

impl Grants {
    pub(super) fn of(entries: &[pb::AclEntry]) -> Self {
        let mut grants = Self::default();
        let mut named = BTreeMap::new();
        for (index, entry) in entries.iter().enumerate() {
            let permissions = entry.permissions;
            match Grantee::of(entry) {
                Grantee::Anyone => grants.public |= permissions,
                Grantee::Network { address, prefix_bits } => grants.networks.push(NetworkGrant {
                    address,
                    prefix_bits,
                    permissions,
                }),
                Grantee::Named => {
                    named.entry((&entry.scheme, &entry.id)).or_insert((index, 0)).1 |= permissions
                }
                Grantee::Nobody => {}
            }
            if entry.scheme == "sasl" {
                grants.sasl |= permissions;
            }
        }
        grants.named = named.into_values().collect();
        grants
    }

    /// The permissions of an identity, apart from the public ones. `entries` are those that the grants were made of.
    pub(super) fn of_identity(&self, entries: &[pb::AclEntry], identity: &pb::Identity) -> i32 {
        match identity.scheme.as_str() {
            "super" => super::ALL,
            "sasl" if identity.id == SASL_SUPERUSER => self.sasl,
            "ip" if self.networks.is_empty() => 0,
            "ip" => identity.id.parse::<IpAddr>().map_or(0, |client| {
                let client = client.to_canonical();
                let including = self.networks.iter().filter(|network| network.includes(client));
                including.fold(0, |all, network| all | network.permissions)
            }),
            _ => {
                let name_of = |(index, _): &(usize, i32)| (&entries[*index].scheme, &entries[*index].id);
                let found = self
                    .named
                    .binary_search_by_key(&(&identity.scheme, &identity.id), name_of);
                found.map_or(0, |at| self.named[at].1)
            }
        }
    }
}

/// Whether the scheme `auth` stands for this identity. An address proves nothing.
pub(super) fn is_authenticated(identity: &pb::Identity) -> bool {
    matches!(identity.scheme.as_str(), "digest" | "sasl" | "x509")
}

/// Whether a client may put this entry into an ACL.
pub(super) fn is_valid(entry: &pb::AclEntry) -> bool {
    let id = entry.id.as_str();
    match entry.scheme.as_str() {
        // Java's `split` drops empty parts at the end.
        "digest" => id.trim_end_matches(':').matches(':').count() == 1,
        "sasl" => is_principal(id),
        "x509" => is_distinguished_name(id),
        _ => Grantee::of(entry) != Grantee::Nobody,
    }
}

/// Parses `ADDRESS` or `ADDRESS/BITS`.
fn parse_network(id: &str) -> Option<Grantee> {
    let (address, prefix) = id
        .split_once('/')
        .map_or((id, None), |(address, prefix)| (address, Some(prefix)));
    let (address, address_bits) = if address.contains('.') {
        // Unlike the standard library, ZooKeeper accepts leading zeros.
        let octets: Vec<u8> = address
            .split('.')
            .map(|octet| octet.parse().ok())
            .collect::<Option<_>>()?;
        (
            IpAddr::V4(Ipv4Addr::from(<[u8; 4]>::try_from(octets).ok()?)),
            Ipv4Addr::BITS,
        )
    } else {
        (IpAddr::V6(address.parse().ok()?), u128::BITS)
    };
    let prefix_bits = prefix.map_or(Some(address_bits), |bits| bits.parse().ok())?;
    (prefix_bits <= address_bits).then_some(Grantee::Network { address, prefix_bits })
}

/// A name without a realm, or `service[/host]@realm`.
fn is_principal(id: &str) -> bool {
    id.split_once('@')
        .is_none_or(|(name, realm)| name.matches('/').count() <= 1 && !realm.contains(['/', '@']))
}

/// Checks that `id` is a list of `KEYWORD=value`. Java also refuses some values, which here only match no certificate.
fn is_distinguished_name(id: &str) -> bool {
    let mut is_escaped = false;
    let mut is_quoted = false;
    let is_separator = |c: char| {
        let was_escaped = is_escaped;
        is_escaped = !was_escaped && c == '\\';
        is_quoted ^= !was_escaped && c == '"';
        !was_escaped && !is_quoted && matches!(c, ',' | ';' | '+')
    };
    let is_attribute = |attribute: &str| {
        attribute
            .split_once('=')
            .is_some_and(|(keyword, _)| is_x500_keyword(keyword.trim()))
    };
    id.is_empty() || id.split(is_separator).all(is_attribute)
}

fn is_x500_keyword(keyword: &str) -> bool {
    let keyword = keyword.to_ascii_uppercase();
    let oid = keyword.strip_prefix("OID.").unwrap_or(&keyword);
    X500_KEYWORDS.split(' ').any(|known| known == keyword)
        || (oid.contains('.') && oid.split('.').all(|arc| arc.parse::<u128>().is_ok()))
}
