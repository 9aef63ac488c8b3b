//! Random requests on a few paths, so that they meet each other's nodes and watches. Some have one or several faults.

use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::acl;
use holdfast_tree::wire::{
    ClientRequest, CreateForm, CreateRequest, ReadRequest, WatchLists, WatcherType, WriteRequest,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use test_kit::zookeeper::peer::SUPER_DIGEST;

use super::comparison::Pair;

const NAMES: [&str; 10] = [
    "/a", "/a", "/b", "/a-", "/a/a", "/a/b", "/b/a", "/a/a/a", "/a/é", "",
];
/// No character is above U+FFFF: ZooKeeper repeats such a path in an encoding that is not UTF-8.
const ODD_NAMES: [&str; 19] = [
    "/",
    "/a/",
    "//a",
    "/.",
    "/a/..",
    "/...",
    "/a\0",
    "/\u{1}",
    "/\u{f000}",
    "/x/y/",
    "/a//",
    "/a/.",
    "/a/./b",
    "/.a",
    "/a b",
    "/\u{7f}",
    "/\u{a0}",
    "/\u{ffef}",
    "/zookeeper",
];
const SHARED_PATHS: [&str; 7] = [
    "",
    "a",
    "/",
    "//",
    "/zookeeper",
    "/zookeeper/config",
    "/zookeeper/quota",
];
const USERS: [&str; 5] = ["alice:secret", "bob:secret", "alice:wrong", "carol", "dave:a:b"];
/// Valid and invalid ones.
const GRANTEES: [(&str, &str); 35] = [
    ("world", "anyone"),
    ("world", "someone"),
    ("auth", ""),
    ("auth", "ignored"),
    ("world", ""),
    ("", ""),
    ("ip", ""),
    ("ip", "localhost"),
    ("ip", "256.0.0.1"),
    ("ip", "10.0.0.0/8"),
    ("digest", ""),
    ("digest", "alice:hash"),
    ("sasl", ""),
    ("super", ""),
    ("unknown", "a"),
    ("ip", "127.0.0.1"),
    ("ip", "127.0.0.2/30"),
    ("ip", "127.0.0.2/31"),
    ("ip", "127.00.0.0/08"),
    ("ip", "0.0.0.0/0"),
    ("ip", "127.0.0"),
    ("ip", "127.0.0.1/33"),
    ("ip", "127.0.0.1/"),
    ("digest", "alice"),
    ("digest", "alice:"),
    ("digest", ":a:"),
    ("digest", "a:b:c"),
    ("sasl", "alice"),
    ("sasl", "a/b@c"),
    ("sasl", "a/b/c@d"),
    ("x509", "CN=a, O=\"b,c\""),
    ("x509", "cn=a\\,b+1.2.3=c"),
    ("x509", "alice"),
    ("x509", "NAME=a"),
    ("x509", "CN=a,"),
];

pub struct RandomRequests {
    pub rng: StdRng,
    is_at_least_3_9: bool,
    base: String,
    /// The paths that were created, oldest first.
    created: Vec<String>,
}

impl RandomRequests {
    pub fn new(seed: u64, is_at_least_3_9: bool) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            is_at_least_3_9,
            base: format!("/seed-{seed}"),
            created: Vec::new(),
        }
    }

    /// The node below which this seed works.
    pub fn base(&self) -> &str {
        &self.base
    }

    /// Makes a new node a likely target.
    pub fn remember(&mut self, path: &str) {
        if path.starts_with(&format!("{}/", self.base)) {
            self.created.push(path.to_owned());
        }
    }

    pub fn auth(&mut self) -> ClientRequest {
        if self.chance(10) {
            return ClientRequest::Auth {
                scheme: "ip".into(),
                credentials: "ignored".into(),
            };
        }
        let credentials = if self.chance(15) {
            SUPER_DIGEST
        } else {
            self.pick(&USERS)
        };
        ClientRequest::Auth {
            scheme: "digest".into(),
            credentials: credentials.into(),
        }
    }

    pub fn set_watches(&mut self, last_zxids_seen: Pair<i64>) -> Pair<ReadRequest> {
        let [data, exist, children, persistent, recursive] =
            [3, 3, 3, 1, 1].map(|most| self.several(most, Self::path));
        let lists = WatchLists {
            last_zxid_seen: 0,
            data,
            exist,
            children,
            persistent,
            recursive,
        };
        let request = if self.is_at_least_3_9 && self.chance(60) {
            ReadRequest::SetWatches2
        } else {
            ReadRequest::SetWatches
        };
        last_zxids_seen.map(|last_zxid_seen| {
            request(WatchLists {
                last_zxid_seen,
                ..lists.clone()
            })
        })
    }

    pub fn request(&mut self) -> ClientRequest {
        match self.rng.random_range(0..100) {
            0..40 => self.write(false).into(),
            40..50 => WriteRequest::Multi(self.multi_parts()).into(),
            50..54 => WriteRequest::SetAcl {
                path: self.own_path(),
                acl: self.acl(),
                version: self.version(),
            }
            .into(),
            54 => ClientRequest::WhoAmI,
            55 => ClientRequest::Sync { path: self.path() },
            56..68 if self.is_at_least_3_9 => self.watch_request().into(),
            _ => self.read().into(),
        }
    }

    fn read(&mut self) -> ReadRequest {
        let path = self.path();
        let watch = self.chance(70);
        match self.rng.random_range(0..12) {
            0..2 => ReadRequest::Exists { path, watch },
            2..4 => ReadRequest::GetChildren2 { path, watch },
            4 => ReadRequest::GetAcl { path },
            5 => ReadRequest::GetEphemerals { prefix: path },
            // ZooKeeper counts its two names of the root as a descendant of the empty path.
            6 if !path.is_empty() => ReadRequest::GetAllChildrenNumber { path },
            7 => ReadRequest::MultiRead(self.several(3, Self::multi_read_part)),
            _ => self.multi_read_part(),
        }
    }

    fn multi_read_part(&mut self) -> ReadRequest {
        let path = self.path();
        let watch = self.chance(70);
        if self.chance(50) {
            ReadRequest::GetData { path, watch }
        } else {
            ReadRequest::GetChildren { path, watch }
        }
    }

    /// Before 3.9, a connection has one kind of watch for each path, and `checkWatches` sees the watches of all connections.
    fn watch_request(&mut self) -> ReadRequest {
        use WatcherType::*;
        let path = self.path();
        let kind = self.pick(&[Children, Data, Any, Any, Persistent, PersistentRecursive]);
        match self.rng.random_range(0..3) {
            0 => ReadRequest::AddWatch {
                path,
                is_recursive: self.chance(50),
            },
            1 => ReadRequest::CheckWatches { path, kind },
            _ => ReadRequest::RemoveWatches { path, kind },
        }
    }

    /// Independent parts seldom all succeed, so half of the lists follow one new node through its life.
    fn multi_parts(&mut self) -> Vec<WriteRequest> {
        if self.chance(50) {
            return self.several(4, Self::multi_part);
        }
        let parent = self.below_base(&["", "", "/a"]);
        let node = format!("{parent}/m{}", self.rng.random_range(0..20));
        let mut parts = vec![self.create_at(node.clone())];
        parts.extend(self.several(5, |random| {
            let path = format!("{node}{}", random.pick(&["", "", "/a"]));
            let version = random.pick(&[-1, -1, -1, 0, 1]);
            match random.rng.random_range(0..6) {
                0 => WriteRequest::Check { path, version },
                1 => WriteRequest::Delete { path, version },
                2 | 3 => random.create_at(format!("{node}/a")),
                _ => WriteRequest::SetData {
                    path,
                    data: random.data(),
                    version,
                },
            }
        }));
        parts
    }

    fn create_at(&mut self, path: String) -> WriteRequest {
        WriteRequest::Create(CreateRequest {
            path,
            ..self.create(true)
        })
    }

    fn multi_part(&mut self) -> WriteRequest {
        if self.chance(20) {
            WriteRequest::Check {
                path: self.path(),
                version: self.version(),
            }
        } else {
            self.write(true)
        }
    }

    fn write(&mut self, is_in_multi: bool) -> WriteRequest {
        match self.rng.random_range(0..10) {
            0..5 => WriteRequest::Create(self.create(is_in_multi)),
            5..8 => WriteRequest::Delete {
                path: self.path(),
                version: self.version(),
            },
            _ => WriteRequest::SetData {
                path: self.path(),
                data: self.data(),
                version: self.version(),
            },
        }
    }

    fn create(&mut self, is_in_multi: bool) -> CreateRequest {
        let flags = self.pick(&[0, 0, 0, 0, 0, 0, 1, 1, 2, 3, 4, 5, 6]);
        let (form, flags) = match flags {
            // Before 3.9, the reply to a multi has no `Stat` of a new node.
            _ if is_in_multi && !self.is_at_least_3_9 => (CreateForm::Plain, flags % 4),
            _ if self.chance(8) => self.pick(&[
                (CreateForm::Plain, 4),
                (CreateForm::WithStat, 5),
                (CreateForm::Plain, 7),
                (CreateForm::Container, 2),
                (CreateForm::Ttl(1_000), 0),
                (CreateForm::Ttl(1_000), -1),
                (CreateForm::Ttl(0), 5),
                (CreateForm::Ttl(1 << 40), 6),
            ]),
            4 => (CreateForm::Container, flags),
            5 | 6 => (CreateForm::Ttl((1 << 40) - 1), flags),
            _ => (self.pick(&[CreateForm::Plain, CreateForm::WithStat]), flags),
        };
        let path = if self.chance(70) {
            self.below_base(&NAMES)
        } else {
            self.path()
        };
        let acl = if self.chance(75) {
            acl::open_acl()
        } else {
            self.acl()
        };
        CreateRequest {
            form,
            path,
            data: self.data(),
            acl,
            flags,
        }
    }

    fn acl(&mut self) -> Vec<pb::AclEntry> {
        let mut entries = self.several(3, |random| {
            let permissions = if random.chance(50) {
                acl::ALL
            } else if random.chance(10) {
                random.pick(&[-1, 32, 63])
            } else {
                random.rng.random_range(0..32)
            };
            let (scheme, id) = match random.rng.random_range(0..10) {
                0..3 => ("digest", acl::digest_identity(random.pick(&USERS).as_bytes()).id),
                3..5 => ("world", "anyone".to_owned()),
                _ => {
                    let (scheme, id) = random.pick(&GRANTEES);
                    (scheme, id.to_owned())
                }
            };
            pb::AclEntry {
                permissions,
                scheme: scheme.into(),
                id,
            }
        });
        if self.chance(10) {
            entries.extend(entries.first().cloned());
        }
        // Before 3.9, `exists` and events need no permission.
        if !self.is_at_least_3_9 {
            entries.push(pb::AclEntry {
                permissions: acl::READ,
                scheme: "world".into(),
                id: "anyone".into(),
            });
        }
        entries
    }

    fn path(&mut self) -> String {
        match self.rng.random_range(0..100) {
            0..6 => self.pick(&SHARED_PATHS).to_owned(),
            6..14 => self.below_base(&NAMES),
            _ => self.own_path(),
        }
    }

    /// A path below the base. A strict ACL anywhere else would block most later requests.
    fn own_path(&mut self) -> String {
        match self.rng.random_range(0..100) {
            0..6 => self.below_base(&ODD_NAMES),
            6..50 if !self.created.is_empty() => {
                let index = self
                    .rng
                    .random_range(self.created.len().saturating_sub(6)..self.created.len());
                self.created[index].clone()
            }
            _ => self.below_base(&NAMES[..NAMES.len() - 1]),
        }
    }

    fn below_base(&mut self, names: &[&str]) -> String {
        let name = self.pick(names);
        format!("{}{name}", self.base)
    }

    fn data(&mut self) -> Option<Bytes> {
        let length = self.pick(&[None, Some(0), Some(1), Some(300)])?;
        Some(vec![self.rng.random::<u8>(); length].into())
    }

    fn version(&mut self) -> i32 {
        self.pick(&[-1, -1, -1, -1, -1, -1, -1, 0, 0, 0, 1, 1, 2, -2, i32::MAX])
    }

    fn several<T>(&mut self, most: usize, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.rng.random_range(0..=most)).map(|_| item(self)).collect()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }
}
