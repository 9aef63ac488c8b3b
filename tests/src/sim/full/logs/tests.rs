//! Valid and invalid log histories: each safety property has a history that violates it.

use super::*;

const FIRST: u64 = 1;

fn leader(term: u64, id: u64) -> Leader {
    Leader { term, id: NodeId(id) }
}

/// The entry of this index that coordinator `by` has proposed in `term`.
fn id(term: u64, by: u64, index: u64) -> EntryId {
    EntryId {
        leader: leader(term, by),
        index,
    }
}

fn entry(term: u64, by: u64, index: u64) -> LogWrite {
    LogWrite::Entry {
        id: id(term, by, index),
        content: index,
        voters: None,
    }
}

/// Coordinator 1 in term 1, which is the first leader.
fn early(index: u64) -> LogWrite {
    entry(1, FIRST, index)
}

fn membership(id: EntryId, voters: &[&[u64]]) -> LogWrite {
    let set = |ids: &&[u64]| ids.iter().copied().map(NodeId).collect();
    LogWrite::Entry {
        id,
        content: id.index,
        voters: Some(voters.iter().map(set).collect()),
    }
}

fn vote(term: u64, to: u64) -> LogWrite {
    LogWrite::Vote(Vote {
        leader: leader(term, to),
        committed: false,
    })
}

fn follow(term: u64, to: u64) -> LogWrite {
    LogWrite::Vote(Vote {
        leader: leader(term, to),
        committed: true,
    })
}

fn committed(term: u64, by: u64, index: u64) -> LogWrite {
    LogWrite::Committed(id(term, by, index))
}

/// Test logs and their checker.
#[derive(Default)]
struct TestLogs(Logs);

impl TestLogs {
    /// Three coordinators, the first of which leads and has committed its first entry.
    fn formed() -> Self {
        let mut cluster_logs = Self::default();
        let forms = || membership(id(0, FIRST, 0), &[&[1, 2, 3]]);
        cluster_logs.sync(1, vec![forms(), vote(1, FIRST), follow(1, FIRST), early(1)]);
        for other in [2, 3] {
            cluster_logs.sync(other, vec![vote(1, FIRST), follow(1, FIRST), forms(), early(1)]);
        }
        cluster_logs.sync(1, vec![committed(1, FIRST, 1)]);
        assert_eq!(cluster_logs.broken(), [""; 0]);
        cluster_logs
    }

    /// The coordinator writes, and all of its log is synced.
    fn sync(&mut self, of: u64, writes: Vec<LogWrite>) {
        let news = LogChanges {
            writes,
            ..LogChanges::default()
        };
        self.0.take(NodeId(of), news);
    }

    /// The coordinator writes, and that is not synced; everything before is.
    fn write(&mut self, of: u64, writes: Vec<LogWrite>) {
        let news = LogChanges {
            lost: 0,
            unsynced: writes.len(),
            writes,
        };
        self.0.take(NodeId(of), news);
    }

    /// The coordinator's machine loses its power, and its log the last writes, which were not synced.
    fn lose(&mut self, of: u64, lost: usize) {
        let news = LogChanges {
            lost,
            ..LogChanges::default()
        };
        self.0.take(NodeId(of), news);
    }

    /// The names of what has been broken since the last call, each once.
    fn broken(&mut self) -> Vec<&'static str> {
        let names: BTreeSet<&str> = self.0.check_pending().into_iter().map(|(name, _)| name).collect();
        for name in &names {
            assert!(INVARIANTS.iter().any(|(known, _)| known == name), "{name}");
        }
        names.into_iter().collect()
    }
}

#[test]
fn a_sound_life_breaks_nothing() {
    let mut cluster_logs = TestLogs::formed();
    for of in [1, 2] {
        cluster_logs.sync(of, (2..=5).map(early).collect());
    }
    cluster_logs.sync(1, vec![committed(1, FIRST, 5)]);
    // No other log has this entry, and it is lost.
    cluster_logs.write(1, vec![early(6)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
    cluster_logs.lose(1, 1);

    // The second one leads, and gives the third one, which was away, a snapshot.
    cluster_logs.sync(3, vec![vote(2, 2)]);
    cluster_logs.sync(2, vec![vote(2, 2), follow(2, 2), entry(2, 2, 6)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
    let snapshot = LogWrite::Purged(id(1, FIRST, 5));
    cluster_logs.sync(3, vec![follow(2, 2), snapshot, entry(2, 2, 6)]);
    cluster_logs.sync(2, vec![committed(2, 2, 6)]);
    for of in [1, 3] {
        cluster_logs.sync(of, vec![follow(2, 2)]);
    }
    cluster_logs.sync(1, vec![entry(2, 2, 6), committed(2, 2, 6)]);
    cluster_logs.sync(3, vec![committed(2, 2, 6)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
    // The first two entries on two coordinators more, four on one, and the last one on two.
    assert_eq!(cluster_logs.0.compared(), 4 + 4 + 2);
}

#[test]
fn an_entry_is_the_same_in_all_logs_and_so_is_the_one_before_it() {
    let mut cluster_logs = TestLogs::formed();
    cluster_logs.sync(1, vec![early(2), early(3)]);
    let LogWrite::Entry { id, voters, .. } = early(2) else {
        panic!("an entry is one");
    };
    let other = LogWrite::Entry {
        id,
        content: 99,
        voters,
    };
    cluster_logs.sync(2, vec![other]);
    assert_eq!(cluster_logs.broken(), ["logs-match"]);
    // One is missing.
    cluster_logs.sync(3, vec![early(3)]);
    assert_eq!(cluster_logs.broken(), ["logs-match"]);
}

/// The third coordinator is elected by the second one, which should have known better.
#[test]
fn a_leader_without_a_committed_entry_is_noticed_and_so_is_what_it_commits() {
    let mut cluster_logs = TestLogs::formed();
    for of in [1, 2] {
        cluster_logs.sync(of, vec![early(2)]);
    }
    cluster_logs.sync(1, vec![committed(1, FIRST, 2)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
    cluster_logs.sync(2, vec![vote(2, 3)]);
    cluster_logs.sync(3, vec![vote(2, 3), follow(2, 3), entry(2, 3, 2)]);
    assert_eq!(cluster_logs.broken(), ["leaders-have-what-is-committed"]);
    cluster_logs.sync(3, vec![committed(2, 3, 2)]);
    assert_eq!(cluster_logs.broken(), ["committed-is-final"]);
    // An entry after a wrong one is wrong too, even if every log has it.
    for of in [1, 2] {
        cluster_logs.sync(
            of,
            vec![LogWrite::Truncated(Some(id(1, FIRST, 1))), entry(2, 3, 2)],
        );
    }
    assert_eq!(
        cluster_logs.broken(),
        ["committed-is-final"],
        "the first one knew what it has cut off"
    );
    for of in [1, 2, 3] {
        cluster_logs.sync(of, vec![entry(2, 3, 3)]);
    }
    cluster_logs.sync(3, vec![committed(2, 3, 3)]);
    assert_eq!(cluster_logs.broken(), ["committed-is-final"]);
}

/// An older leader that does not know its successor may still lead, and need not have what the successor commits.
#[test]
fn a_leader_needs_nothing_that_later_ones_have_committed() {
    let mut cluster_logs = TestLogs::formed();
    cluster_logs.sync(1, vec![vote(2, 1)]);
    cluster_logs.sync(2, vec![vote(2, 1), vote(3, 3)]);
    cluster_logs.sync(3, vec![vote(3, 3), follow(3, 3), entry(3, 3, 2)]);
    cluster_logs.sync(2, vec![follow(3, 3), entry(3, 3, 2)]);
    cluster_logs.sync(3, vec![committed(3, 3, 2)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
    // The first one was elected in term 2, and its disk was slow.
    cluster_logs.sync(1, vec![follow(2, 1), entry(2, 1, 2)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
}

#[test]
fn what_is_committed_is_synced_by_a_majority() {
    let mut cluster_logs = TestLogs::formed();
    cluster_logs.sync(1, vec![early(2)]);
    cluster_logs.write(2, vec![early(2)]);
    cluster_logs.write(3, vec![early(2)]);
    cluster_logs.sync(1, vec![committed(1, FIRST, 2)]);
    assert_eq!(cluster_logs.broken(), ["committed-is-durable"]);

    // The leader's own disk is not needed.
    let mut cluster_logs = TestLogs::formed();
    cluster_logs.write(1, vec![early(2), committed(1, FIRST, 2)]);
    cluster_logs.sync(2, vec![early(2)]);
    cluster_logs.sync(3, vec![early(2)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
}

#[test]
fn while_voters_change_both_sets_need_a_majority() {
    let changes = || membership(id(1, FIRST, 2), &[&[1, 2, 3], &[1, 4, 5]]);
    for (also, broken) in [(None, vec!["committed-is-durable"]), (Some(4), vec![])] {
        let mut cluster_logs = TestLogs::formed();
        for of in [1, 2, 3] {
            cluster_logs.sync(of, vec![changes()]);
        }
        if let Some(also) = also {
            cluster_logs.sync(also, vec![LogWrite::Purged(id(1, FIRST, 1)), changes()]);
        }
        cluster_logs.sync(1, vec![committed(1, FIRST, 2)]);
        assert_eq!(cluster_logs.broken(), broken, "{also:?}");
    }
}

#[test]
fn a_leader_has_the_synced_votes_of_a_majority() {
    let mut cluster_logs = TestLogs::formed();
    cluster_logs.sync(2, vec![vote(2, 2), follow(2, 2)]);
    cluster_logs.write(3, vec![vote(2, 2)]);
    cluster_logs.sync(2, vec![entry(2, 2, 2)]);
    assert_eq!(cluster_logs.broken(), ["leaders-have-durable-votes"]);
}

#[test]
fn votes_only_grow_on_disk() {
    let mut cluster_logs = TestLogs::formed();
    // In one term a greater number may follow a smaller one.
    cluster_logs.sync(3, vec![vote(2, 1), vote(2, 2)]);
    // What was lost was never answered.
    cluster_logs.write(3, vec![vote(4, 1)]);
    cluster_logs.lose(3, 1);
    cluster_logs.sync(3, vec![vote(3, 1)]);
    assert_eq!(cluster_logs.broken(), [""; 0]);
    cluster_logs.sync(3, vec![vote(2, 2)]);
    assert_eq!(cluster_logs.broken(), ["votes-never-go-back"]);
}
