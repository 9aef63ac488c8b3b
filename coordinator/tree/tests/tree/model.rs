//! Random histories, against a model that has no index and scans for everything.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_proto::zookeeper::operation::Kind;
use holdfast_tree::acl;
use holdfast_tree::wire::{
    CreateForm, CreateMode, CreateRequest, ErrorCode, EventKind, MultiResult, ReadRequest, Reply, Stat,
    WatchEvent, WatcherType, WriteRequest,
};
use proptest::prelude::*;
use proptest::sample::select;

use crate::harness::{TreeHarness, connect, entry, seeded};

const SESSIONS: std::ops::RangeInclusive<i64> = 1..=3;
const TTL_MS: i64 = 25;
/// `-` sorts before the slash and `0` after it, so these names lie on both ends of the range of `/a`'s descendants.
const PATHS: [&str; 9] = [
    "/a",
    "/a-",
    "/a0",
    "/a/a",
    "/a/b",
    "/a-/a",
    "/a0/a",
    "/a/a/a",
    "/a/a/a/é",
];

#[derive(Debug, Clone)]
enum Step {
    Write(WriteRequest),
    Multi(Vec<WriteRequest>),
    Watch(&'static str, WatcherType),
    Unwatch(&'static str, WatcherType),
    Expire,
    Sweep,
}

fn write() -> impl Strategy<Value = WriteRequest> {
    let path = || select(&PATHS[..]).prop_map(String::from);
    let data = || select(vec![None, Some(Bytes::new()), Some(Bytes::from_static(b"data"))]);
    let version = || select(&[-1, -1, -1, 0, 1][..]);
    let flags = select(&[0, 0, 0, 0, 1, 2, 3, 4, 4, 5, 6][..]);
    let create = (path(), data(), flags, 0..3).prop_map(|(path, data, flags, user)| {
        let form = match flags {
            4 => CreateForm::Container,
            5 | 6 => CreateForm::Ttl(TTL_MS),
            _ => CreateForm::WithStat,
        };
        let mut acl = acl::open_acl();
        acl.extend((0..user).map(|user| entry(acl::READ, "sasl", &user.to_string())));
        WriteRequest::Create(CreateRequest {
            form,
            path,
            data,
            acl,
            flags,
        })
    });
    prop_oneof![
        4 => create,
        3 => (path(), version()).prop_map(|(path, version)| WriteRequest::Delete { path, version }),
        2 => (path(), data(), version()).prop_map(|(path, data, version)| WriteRequest::SetData { path, data, version }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    use WatcherType::*;
    let path = || select([&PATHS[..], &["/"]].concat());
    let kinds = [Data, Children, Persistent, PersistentRecursive];
    prop_oneof![
        12 => write().prop_map(Step::Write),
        3 => prop::collection::vec(write(), 0..4).prop_map(Step::Multi),
        5 => (path(), select(kinds.to_vec())).prop_map(|(path, kind)| Step::Watch(path, kind)),
        2 => (path(), select([&kinds[..], &[Any]].concat())).prop_map(|(path, kind)| Step::Unwatch(path, kind)),
        1 => Just(Step::Expire),
        1 => Just(Step::Sweep),
    ]
}

#[derive(Clone, Default)]
struct ModelNode {
    data: Option<Bytes>,
    stat: Stat,
    creates: i32,
    flags: i32,
}

#[derive(Clone)]
struct Model {
    nodes: BTreeMap<String, ModelNode>,
    watches: Vec<(i64, &'static str, WatcherType)>,
    events: Vec<(u64, WatchEvent)>,
    zxid: i64,
    now_ms: i64,
}

fn parent(path: &str) -> &str {
    &path[..path.rfind('/').unwrap().max(1)]
}

fn is_below(path: &str, ancestor: &str) -> bool {
    path != "/" && (parent(path) == ancestor || is_below(parent(path), ancestor))
}

impl Model {
    fn new(zxid: i64) -> Self {
        let built_in = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];
        let nodes = built_in.map(|path| {
            (
                path.to_owned(),
                ModelNode {
                    data: Some(Bytes::new()),
                    ..ModelNode::default()
                },
            )
        });
        let mut model = Self {
            nodes: nodes.into(),
            watches: Vec::new(),
            events: Vec::new(),
            zxid,
            now_ms: 0,
        };
        model.nodes.get_mut("/zookeeper/config").unwrap().stat.aversion = -1;
        model
    }

    fn children(&self, path: &str) -> Vec<String> {
        let children = self
            .nodes
            .keys()
            .filter(|child| *child != "/" && parent(child) == path);
        children
            .map(|child| child.rsplit('/').next().unwrap().to_owned())
            .collect()
    }

    fn stat(&self, path: &str) -> Result<Stat, ErrorCode> {
        let node = self.nodes.get(path).ok_or(ErrorCode::NoNode)?;
        let num_children = self.children(path).len() as i32;
        let data_length = node.data.as_ref().map_or(0, Bytes::len) as i32;
        Ok(Stat {
            num_children,
            cversion: 2 * node.creates - num_children,
            data_length,
            ..node.stat
        })
    }

    fn fire(&mut self, kind: EventKind, path: &str) {
        let mut sessions = BTreeSet::new();
        self.watches.retain(|&(session, watched, watch)| {
            let is_of_children = kind == EventKind::ChildrenChanged;
            let fires = match watch {
                WatcherType::Data => watched == path && !is_of_children,
                WatcherType::Children => watched == path && (is_of_children || kind == EventKind::Deleted),
                WatcherType::PersistentRecursive => {
                    (watched == path || is_below(path, watched)) && !is_of_children
                }
                _ => watched == path,
            };
            sessions.extend(fires.then_some(session.unsigned_abs()));
            !fires || !matches!(watch, WatcherType::Data | WatcherType::Children)
        });
        let event = WatchEvent {
            kind,
            path: path.into(),
            zxid: self.zxid,
        };
        self.events
            .extend(sessions.into_iter().map(|session| (session, event.clone())));
    }

    fn child_changed(&mut self, kind: EventKind, path: &str) {
        self.nodes.get_mut(parent(path)).unwrap().stat.pzxid = self.zxid;
        self.fire(kind, path);
        self.fire(EventKind::ChildrenChanged, parent(path));
    }

    fn remove(&mut self, path: &str) {
        self.nodes.remove(path);
        self.child_changed(EventKind::Deleted, path);
    }

    fn at_version(&self, path: &str, version: i32) -> Result<Stat, ErrorCode> {
        let stat = self.stat(path)?;
        [-1, stat.version]
            .contains(&version)
            .then_some(stat)
            .ok_or(ErrorCode::BadVersion)
    }

    fn write(&mut self, session: i64, request: &WriteRequest) -> Result<MultiResult, ErrorCode> {
        match request {
            WriteRequest::Create(create) => {
                let above = self.nodes.get(parent(&create.path)).ok_or(ErrorCode::NoNode)?;
                let mut path = create.path.clone();
                if [2, 3, 6].contains(&create.flags) {
                    path += &format!("{:010}", above.creates);
                }
                if self.nodes.contains_key(&path) {
                    return Err(ErrorCode::NodeExists);
                }
                if above.stat.ephemeral_owner != 0 {
                    return Err(ErrorCode::NoChildrenForEphemerals);
                }
                let stat = Stat {
                    czxid: self.zxid,
                    mzxid: self.zxid,
                    pzxid: self.zxid,
                    ctime_ms: self.now_ms,
                    mtime_ms: self.now_ms,
                    ephemeral_owner: if [1, 3].contains(&create.flags) {
                        session
                    } else {
                        0
                    },
                    ..Stat::default()
                };
                self.nodes.insert(
                    path.clone(),
                    ModelNode {
                        data: create.data.clone(),
                        stat,
                        creates: 0,
                        flags: create.flags,
                    },
                );
                self.nodes.get_mut(parent(&path)).unwrap().creates += 1;
                self.child_changed(EventKind::Created, &path);
                Ok(MultiResult::Created {
                    stat: self.stat(&path)?,
                    path,
                })
            }
            WriteRequest::Delete { path, version } => {
                if self.at_version(path, *version)?.num_children > 0 {
                    return Err(ErrorCode::NotEmpty);
                }
                self.remove(path);
                Ok(MultiResult::Deleted)
            }
            WriteRequest::SetData { path, data, version } => {
                let stat = self.at_version(path, *version)?;
                let node = self.nodes.get_mut(path).unwrap();
                node.data.clone_from(data);
                node.stat = Stat {
                    version: stat.version + 1,
                    mzxid: self.zxid,
                    mtime_ms: self.now_ms,
                    ..stat
                };
                self.fire(EventKind::DataChanged, path);
                self.stat(path).map(MultiResult::Stat)
            }
            other => panic!("the model has no {other:?}"),
        }
    }

    fn multi(&mut self, session: i64, parts: &[WriteRequest]) -> Vec<MultiResult> {
        let mut trial = self.clone();
        let results: Vec<_> = parts.iter().map(|part| trial.write(session, part)).collect();
        let Some(culprit) = results.iter().position(Result::is_err) else {
            *self = trial;
            return results.into_iter().flatten().collect();
        };
        let result_of = |(index, result): (usize, Result<_, _>)| match index.cmp(&culprit) {
            std::cmp::Ordering::Less => MultiResult::RolledBack,
            std::cmp::Ordering::Equal => MultiResult::Failed(result.unwrap_err()),
            std::cmp::Ordering::Greater => MultiResult::Failed(ErrorCode::RuntimeInconsistency),
        };
        results.into_iter().enumerate().map(result_of).collect()
    }

    fn paths_where(&self, is_wanted: impl Fn(&str, &ModelNode) -> bool) -> Vec<String> {
        self.nodes
            .iter()
            .filter(|(path, node)| is_wanted(path, node))
            .map(|(path, _)| path.clone())
            .collect()
    }

    fn ephemerals(&self, session: i64) -> Vec<String> {
        self.paths_where(|_, node| node.stat.ephemeral_owner == session)
    }

    fn due(&self) -> Vec<String> {
        self.paths_where(|path, node| {
            let has_ended = (node.flags == 4 && node.creates > 0)
                || (node.flags > 4 && self.now_ms - node.stat.mtime_ms > TTL_MS);
            has_ended && self.children(path).is_empty()
        })
    }
}

fn take_step(harness: &mut TreeHarness, model: &mut Model, step: Step) {
    let session = harness.session;
    match step {
        Step::Write(request) => {
            model.zxid += 1;
            let expected = model.write(session, &request).map(|result| match result {
                MultiResult::Created { path, stat } => Reply::Created { path, stat },
                MultiResult::Stat(stat) => Reply::Stat(stat),
                _ => Reply::Empty,
            });
            assert_eq!(harness.write(request), expected);
        }
        Step::Multi(parts) => {
            model.zxid += 1;
            let expected = model.multi(session, &parts);
            assert_eq!(
                harness.write(WriteRequest::Multi(parts)),
                Ok(Reply::Multi(expected))
            );
        }
        Step::Watch(path, kind) => {
            let is_set = kind != WatcherType::Children || model.nodes.contains_key(path);
            if is_set && !model.watches.contains(&(session, path, kind)) {
                model.watches.push((session, path, kind));
            }
            let _ = harness.read(match kind {
                WatcherType::Data => ReadRequest::Exists {
                    path: path.into(),
                    watch: true,
                },
                WatcherType::Children => ReadRequest::GetChildren {
                    path: path.into(),
                    watch: true,
                },
                _ => ReadRequest::AddWatch {
                    path: path.into(),
                    is_recursive: kind == WatcherType::PersistentRecursive,
                },
            });
        }
        Step::Unwatch(path, kind) => {
            let before = model.watches.len();
            model.watches.retain(|watch| {
                (watch.0, watch.1) != (session, path) || ![watch.2, WatcherType::Any].contains(&kind)
            });
            let expected = if model.watches.len() < before {
                Ok(Reply::Empty)
            } else {
                Err(ErrorCode::NoWatcher)
            };
            assert_eq!(
                harness.read(ReadRequest::CheckWatches {
                    path: path.into(),
                    kind
                }),
                expected
            );
            assert_eq!(
                harness.read(ReadRequest::RemoveWatches {
                    path: path.into(),
                    kind
                }),
                expected
            );
        }
        Step::Expire => {
            model.watches.retain(|watch| watch.0 != session);
            model.zxid += 1;
            model
                .ephemerals(session)
                .iter()
                .for_each(|path| model.remove(path));
            model.zxid += 1;
            harness.watches.remove_connection(session.unsigned_abs());
            harness.run_all(vec![
                Kind::ExpireSession(session),
                Kind::OpenSession(connect(session)),
            ]);
        }
        // Asks for every node, so that the tree's own check decides.
        Step::Sweep => {
            for path in model.paths_where(|_, _| true) {
                if model.due().contains(&path) {
                    model.zxid += 1;
                    model.remove(&path);
                }
                harness.run(Kind::DeleteIfDue(path));
            }
        }
    }
}

fn assert_agree(harness: &mut TreeHarness, model: &mut Model) {
    assert_eq!(harness.tree.zxid(), model.zxid);
    assert_eq!(
        std::mem::take(&mut harness.events),
        std::mem::take(&mut model.events)
    );
    for (path, node) in &model.nodes {
        let data = Reply::Data {
            data: node.data.clone(),
            stat: model.stat(path).unwrap(),
        };
        assert_eq!(
            harness.read(ReadRequest::GetData {
                path: path.clone(),
                watch: false
            }),
            Ok(data),
            "{path}"
        );
        let children = Reply::Children(model.children(path));
        assert_eq!(
            harness.read(ReadRequest::GetChildren {
                path: path.clone(),
                watch: false
            }),
            Ok(children)
        );
        let descendants = Reply::Number(model.paths_where(|other, _| is_below(other, path)).len() as i32);
        assert_eq!(
            harness.read(ReadRequest::GetAllChildrenNumber { path: path.clone() }),
            Ok(descendants)
        );
    }
    let mut ephemerals = model.ephemerals(harness.session);
    ephemerals.retain(|path| path.starts_with("/a/"));
    assert_eq!(
        harness.read(ReadRequest::GetEphemerals { prefix: "/a/".into() }),
        Ok(Reply::Ephemerals(ephemerals))
    );
    let due: BTreeSet<_> = harness.tree.due_for_deletion(harness.now_ms).collect();
    assert_eq!(Vec::from_iter(due), model.due());

    let stats = harness.tree.stats();
    assert_eq!(stats.nodes as usize, model.nodes.len());
    assert_eq!(
        stats.ephemerals as usize,
        SESSIONS
            .map(|session| model.ephemerals(session).len())
            .sum::<usize>()
    );
    let watched = model.watches.iter().map(|watch| watch.1);
    assert_eq!(harness.watches.len(), model.watches.len());
    assert_eq!(
        harness.watches.paths(),
        watched.clone().collect::<BTreeSet<_>>().len()
    );
    assert_eq!(harness.watches.path_bytes(), watched.map(str::len).sum::<usize>());
    assert_eq!(
        harness.watches.len_of(1),
        model.watches.iter().filter(|watch| watch.0 == 1).count()
    );
}

proptest! {
    #![proptest_config(seeded(48))]

    #[test]
    fn replies_events_and_snapshots_agree_with_the_model(steps in prop::collection::vec((SESSIONS, step()), 0..150)) {
        let mut harness = TreeHarness::new();
        harness.run_all(SESSIONS.skip(1).map(|session| Kind::OpenSession(connect(session))).collect());
        let mut model = Model::new(harness.tree.zxid());
        for (session, step) in steps {
            harness.session = session;
            harness.now_ms += 1;
            model.now_ms = harness.now_ms as i64;
            let held = harness.tree.clone();
            let held_records: Vec<_> = held.records().collect();
            take_step(&mut harness, &mut model, step);
            assert_agree(&mut harness, &mut model);
            harness.assert_reloads();
            assert!(held.records().eq(held_records), "a write has changed a clone");
        }
    }

    #[test]
    fn a_failed_multi_takes_a_zxid_and_changes_nothing(
        history in prop::collection::vec(write(), 0..30),
        mut parts in prop::collection::vec(write(), 0..4),
    ) {
        let mut harness = TreeHarness::new();
        harness.run(harness.writes(history));
        let mut twin = TreeHarness { tree: harness.tree.clone(), ..TreeHarness::new() };
        parts.insert(0, crate::harness::create("/first", CreateMode::Ephemeral));
        parts.push(WriteRequest::Check { path: "/missing".into(), version: -1 });

        let outcome = harness.submit(0, 0, vec![harness.writes([WriteRequest::Multi(parts)])]);
        assert_eq!(twin.write(crate::harness::delete("/missing")), Err(ErrorCode::NoNode));
        assert_eq!(outcome.changes, []);
        assert_eq!(harness.tree, twin.tree);
    }
}
