//! What coordinators keep: manifests of checkpoints, their own snapshots, and log records; and where readers go on.
#![no_main]
#![allow(dead_code)]

use holdfast_machine::{Proposal, State};
use holdfast_storage::{manifest_decode, manifest_encode};

#[path = "../../../connectors/src/filesystem/source/position.rs"]
mod file_position;
#[path = "../../../connectors/src/kafka/position.rs"]
mod kafka_position;
#[path = "../../../connectors/src/filesystem/source/segments.rs"]
mod segments;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((choice, rest)) = input.split_first() else {
        return;
    };
    match choice % 5 {
        0 => {
            let bytes = sealed(b"HFM1", 1, rest, b"");
            if let Ok(manifest) = manifest_decode(&bytes, None) {
                assert_eq!(
                    manifest_decode(&manifest_encode(&manifest), None).expect("written"),
                    manifest
                );
            }
        }
        1 => snapshot(rest),
        2 => {
            if let Ok(proposal) = Proposal::decode(rest) {
                assert_eq!(Proposal::decode(&proposal.encode()).expect("written"), proposal);
            }
        }
        3 => {
            if let Ok(position) = file_position::FilePosition::decode("x", rest) {
                assert_eq!(
                    file_position::FilePosition::decode("x", &position.encode()).expect("written"),
                    position
                );
            }
        }
        _ => {
            if let Ok(position) = kafka_position::PartitionPosition::decode("x", rest) {
                assert_eq!(position.encode(), rest);
            }
        }
    }
});

/// With the beginning and the checksum that the bytes should have.
fn sealed(magic: &[u8], version: u32, body: &[u8], digest: &[u8]) -> Vec<u8> {
    let mut bytes = [magic, &version.to_le_bytes(), body, digest].concat();
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Each record has a length of one byte; a snapshot's own lengths, count and digest would almost never fit.
fn snapshot(mut input: &[u8]) {
    let (mut records, mut count) = (Vec::new(), 0u8);
    let mut put = |record: &[u8]| {
        records.extend_from_slice(&(record.len() as u32).to_le_bytes());
        records.extend_from_slice(record);
    };
    while let Some((length, rest)) = input.split_first() {
        let (record, rest) = rest.split_at(rest.len().min(usize::from(*length)));
        put(record);
        (input, count) = (rest, count.wrapping_add(1));
    }
    // `End` with the number of records before it.
    put(&[58, 2, 8, count & 127]);
    let read = |digest: &[u8; 16]| State::from_snapshot_bytes(&sealed(b"HFSTATE\0", 2, &records, digest));
    let Err(error) = read(&[0; 16]) else { return };
    // A refusal of the digest names the one that the state has.
    let error = error.to_string();
    let Some((_, digest)) = error.split_once("reads back as one with ") else {
        return;
    };
    let digest = u128::from_str_radix(digest.get(..32).expect("a digest"), 16).expect("a digest");
    let state = read(&digest.to_be_bytes()).expect("the digest fits now");
    let again = State::from_snapshot_bytes(&state.snapshot_bytes()).expect("written");
    assert_eq!(again.digest(), state.digest());
}
