//! Global transaction ids. MySQL numbers the transactions of each server and keeps ranges of them. MariaDB numbers those of
//! each replication domain and keeps the last one. Pure.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gtid {
    MySql { server: u128, number: u64 },
    MariaDb { domain: u64, server: u64, number: u64 },
}

/// Stored as the text that the servers print.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct GtidSet {
    /// MySQL: for each server, the first and last numbers of ranges that are ascending and apart.
    ranges: BTreeMap<u128, Vec<(u64, u64)>>,
    /// MariaDB: for each domain, the server and the number of its last transaction.
    domains: BTreeMap<u64, (u64, u64)>,
}

impl GtidSet {
    /// `None` also for MySQL's GTIDs with tags.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut set = Self::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let Some((uuid, ranges)) = part.split_once(':') else {
                let numbers: Vec<u64> = part
                    .split('-')
                    .map(|digits| digits.parse().ok())
                    .collect::<Option<_>>()?;
                let [domain, server, number] = numbers.try_into().ok()?;
                set.add(Gtid::MariaDb {
                    domain,
                    server,
                    number,
                });
                continue;
            };
            let server = u128::from_str_radix(&uuid.replace('-', ""), 16).ok()?;
            for range in ranges.split(':') {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                set.add_range(server, first.parse().ok()?, last.parse().ok()?);
            }
        }
        Some(set)
    }

    fn add_range(&mut self, server: u128, first: u64, last: u64) {
        let ranges = self.ranges.entry(server).or_default();
        ranges.insert(ranges.partition_point(|range| range.0 < first), (first, last));
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1.saturating_add(1);
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
    }

    pub(crate) fn add(&mut self, gtid: Gtid) {
        match gtid {
            Gtid::MySql { server, number } => self.add_range(server, number, number),
            Gtid::MariaDb {
                domain,
                server,
                number,
            } => drop(self.domains.insert(domain, (server, number))),
        }
    }

    fn has_range(&self, server: u128, first: u64, last: u64) -> bool {
        self.ranges
            .get(&server)
            .is_some_and(|ranges| ranges.iter().any(|range| range.0 <= first && last <= range.1))
    }

    pub(crate) fn contains(&self, gtid: &Gtid) -> bool {
        match *gtid {
            Gtid::MySql { server, number } => self.has_range(server, number, number),
            Gtid::MariaDb { domain, number, .. } => {
                self.domains.get(&domain).is_some_and(|last| last.1 >= number)
            }
        }
    }

    pub(crate) fn includes(&self, other: &Self) -> bool {
        let has_ranges = |(server, ranges): (&u128, &Vec<(u64, u64)>)| {
            ranges
                .iter()
                .all(|(first, last)| self.has_range(*server, *first, *last))
        };
        let has_domain = |(&domain, &(server, number))| {
            self.contains(&Gtid::MariaDb {
                domain,
                server,
                number,
            })
        };
        other.ranges.iter().all(has_ranges) && other.domains.iter().all(has_domain)
    }

    /// As `COM_BINLOG_DUMP_GTID` takes it.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = (self.ranges.len() as u64).to_le_bytes().to_vec();
        for (server, ranges) in &self.ranges {
            bytes.extend(server.to_be_bytes());
            bytes.extend((ranges.len() as u64).to_le_bytes());
            bytes.extend(
                ranges
                    .iter()
                    .flat_map(|(first, last)| [*first, last.saturating_add(1)])
                    .flat_map(u64::to_le_bytes),
            );
        }
        bytes
    }
}

impl std::fmt::Display for GtidSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let servers = self.ranges.iter().map(|(server, ranges)| {
            let hex = format!("{server:032x}");
            let uuid = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
            ranges
                .iter()
                .fold(uuid, |text, (first, last)| format!("{text}:{first}-{last}"))
        });
        let domains = self
            .domains
            .iter()
            .map(|(domain, (server, number))| format!("{domain}-{server}-{number}"));
        f.write_str(&servers.chain(domains).collect::<Vec<_>>().join(","))
    }
}

impl From<GtidSet> for String {
    fn from(set: GtidSet) -> Self {
        set.to_string()
    }
}

impl TryFrom<String> for GtidSet {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("invalid GTID set")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn a_gap_stays_until_its_transaction_comes() {
        let mut set = GtidSet::parse(&format!("{UUID}:1-7:9-10")).unwrap();
        let server = *set.ranges.keys().next().unwrap();
        let whole = GtidSet::parse(&format!("{UUID}:1-10")).unwrap();
        assert!(!set.contains(&Gtid::MySql { server, number: 8 }));
        assert!(whole.includes(&set) && !set.includes(&whole));
        set.add(Gtid::MySql { server, number: 8 });
        assert_eq!(set.to_string(), format!("{UUID}:1-10"));
        assert_eq!(GtidSet::parse(&format!("{UUID}:1-3:tag:1")), None);
    }

    #[test]
    fn a_domain_continues_on_another_server() {
        let before = GtidSet::parse("0-1-5,\n2-1-1").unwrap();
        let mut after = before.clone();
        after.add(Gtid::MariaDb {
            domain: 0,
            server: 2,
            number: 6,
        });
        assert_eq!(after.to_string(), "0-2-6,2-1-1");
        assert!(after.includes(&before) && !before.includes(&after));
    }
}
