//! What nodes, clones and requests allocate. The tests count bytes, not time.

use allocation_counter::measure;
use holdfast_tree::acl;
use holdfast_tree::wire::{CreateMode, CreateRequest, ReadRequest, WriteRequest};

use crate::harness::{TreeHarness, batch, entry, set};

const NODES: usize = 10_000;

fn path(node: usize) -> String {
    format!("/application-node-{node:010}")
}

/// Each node has 256 bytes of data and the same ACL of two entries.
fn fill(harness: &mut TreeHarness) {
    for node in 0..NODES {
        let acl = vec![
            entry(acl::ALL, "world", "anyone"),
            entry(acl::ALL, "sasl", "alice"),
        ];
        let request = CreateRequest::new(path(node), vec![7; 256], CreateMode::Persistent);
        harness
            .write(WriteRequest::Create(CreateRequest { acl, ..request }))
            .unwrap();
        harness
            .read(ReadRequest::GetData {
                path: path(node),
                watch: false,
            })
            .unwrap();
    }
}

#[test]
fn a_node_with_256_bytes_takes_at_most_600() {
    let mut harness = TreeHarness::new();
    let bytes = measure(|| fill(&mut harness)).bytes_current as usize / NODES;
    assert!((256..=600).contains(&bytes), "a node takes {bytes} bytes");
}

#[test]
fn clones_and_reads_allocate_nothing_and_a_write_copies_one_branch() {
    let mut harness = TreeHarness::new();
    fill(&mut harness);
    let mut held = None;
    assert_eq!(measure(|| held = Some(harness.tree.clone())).bytes_total, 0);

    let read = ReadRequest::GetData {
        path: path(77),
        watch: false,
    };
    assert_eq!(measure(|| assert!(harness.read(read).is_ok())).bytes_total, 0);

    let write = batch(0, 0, vec![harness.writes([set(&path(77), vec![8; 256])])]);
    let bytes = measure(|| assert_eq!(harness.tree.apply(&write, 0).changes.len(), 1)).bytes_total;
    assert!(bytes < 8 << 10, "a write allocates {bytes} bytes");
    assert!(write.is_unique(), "the tree keeps its log entry in memory");
}
