//! Stored data: checkpoint manifests, coordinators' snapshots and log records, and the positions of sources.

use holdfast_machine::{Proposal, State};
use holdfast_storage::{manifest_decode, manifest_encode};

/// The first byte chooses the kind of data.
pub fn stored(input: &[u8]) {
    let Some((choice, rest)) = input.split_first() else {
        return;
    };
    match choice % 5 {
        0 => {
            let bytes = sealed(b"HFM1", 1, rest);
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
        3 => holdfast_filesystem::file_position(rest),
        _ => holdfast_kafka::kafka_position(rest),
    }
}

/// Adds the magic number, the version and the checksum.
fn sealed(magic: &[u8], version: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = [magic, &version.to_le_bytes(), body].concat();
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Each record has a length of one byte; a snapshot's own lengths and count would almost never match.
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
    let Ok(state) = State::from_snapshot_records(&records) else {
        return;
    };
    let again = State::from_snapshot_bytes(&state.snapshot_bytes()).expect("written");
    assert_eq!(again.digest(), state.digest());
}
