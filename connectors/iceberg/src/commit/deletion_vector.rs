//! Turns a position delete file into a deletion vector, since format version 3 takes no new files of that kind.
//!
//! A writer's position delete file is about one data file of the same commit, so there is no earlier vector to merge. The
//! library does not encode deletion vectors.

use super::manifests::SnapshotFiles;
use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use crate::warehouse::unique_bits;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use iceberg::spec::{DataContentType, DataFile, DataFileBuilder, DataFileFormat};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::json;

const PUFFIN_MAGIC: &[u8] = b"PFA1";
const VECTOR_MAGIC: &[u8] = &[0xD1, 0xD3, 0x39, 0x64];
/// The reserved id of the metadata column `_pos`.
const ROW_POSITION_ID: i32 = 2_147_483_645;
/// Begins a Roaring bitmap without run containers.
const ROARING_COOKIE: u32 = 12346;
/// A container with more values is a bit set.
const ARRAY_VALUES_MAX: usize = 4096;
const BIT_SET_BYTES: usize = 8192;

/// Writes the Puffin file, and returns its description.
pub(super) fn to_deletion_vector(
    table: &LoadedTable,
    output: &mut SnapshotFiles,
    deletes: &DataFile,
) -> Result<DataFile> {
    let content = table.files.read_existing(deletes.file_path())?;
    let mut data_file = String::new();
    let mut positions: Vec<u64> = Vec::new();
    for rows in ParquetRecordBatchReaderBuilder::try_new(content)?.build()? {
        let rows = rows?;
        rows.column(0)
            .as_string::<i32>()
            .value(0)
            .clone_into(&mut data_file);
        let numbers = rows.column(1).as_primitive::<Int64Type>().values();
        positions.extend(numbers.iter().map(|position| position.cast_unsigned()));
    }
    let blob = vector_blob(&positions);
    let footer = json!({ "blobs": [{
        "type": "deletion-vector-v1",
        "fields": [ROW_POSITION_ID],
        "snapshot-id": -1,
        "sequence-number": -1,
        "offset": PUFFIN_MAGIC.len(),
        "length": blob.len(),
        "properties": { "referenced-data-file": data_file, "cardinality": positions.len().to_string() },
    }] });
    let footer = footer.to_string();
    let mut puffin = [PUFFIN_MAGIC, blob.as_slice(), PUFFIN_MAGIC, footer.as_bytes()].concat();
    puffin.extend((footer.len() as u32).to_le_bytes());
    // No flags.
    puffin.extend([0_u8; 4]);
    puffin.extend(PUFFIN_MAGIC);
    let stem = deletes.file_path().trim_end_matches(".parquet");
    let location = format!("{stem}-{:016x}.puffin", unique_bits());
    let file_bytes = puffin.len() as u64;
    output.write(table, &location, puffin.into())?;
    DataFileBuilder::default()
        .content(DataContentType::PositionDeletes)
        .file_path(location)
        .file_format(DataFileFormat::Puffin)
        .partition(deletes.partition().clone())
        .record_count(positions.len() as u64)
        .file_size_in_bytes(file_bytes)
        .referenced_data_file(Some(data_file))
        .content_offset(Some(PUFFIN_MAGIC.len() as i64))
        .content_size_in_bytes(Some(blob.len() as i64))
        .build()
        .map_err(|error| IcebergError::refused(error.to_string()).caused_by(error))
}

/// Of ascending positions: a length, a 64-bit Roaring bitmap in its portable form, and a checksum.
fn vector_blob(positions: &[u64]) -> Vec<u8> {
    let bitmaps: Vec<&[u64]> = positions.chunk_by(|a, b| a >> 32 == b >> 32).collect();
    let mut vector = VECTOR_MAGIC.to_vec();
    vector.extend((bitmaps.len() as u64).to_le_bytes());
    for bitmap in bitmaps {
        vector.extend(((bitmap[0] >> 32) as u32).to_le_bytes());
        vector.extend(roaring_bitmap(bitmap));
    }
    let mut crc = flate2::Crc::new();
    crc.update(&vector);
    let mut blob = (vector.len() as u32).to_be_bytes().to_vec();
    blob.extend(vector);
    blob.extend(crc.sum().to_be_bytes());
    blob
}

/// Of the lower 32 bits of ascending positions.
fn roaring_bitmap(positions: &[u64]) -> Vec<u8> {
    let containers: Vec<&[u64]> = positions.chunk_by(|a, b| a >> 16 == b >> 16).collect();
    let header_bytes = 8 + 8 * containers.len();
    let mut header = ROARING_COOKIE.to_le_bytes().to_vec();
    header.extend((containers.len() as u32).to_le_bytes());
    let mut offsets: Vec<u8> = Vec::new();
    let mut values: Vec<u8> = Vec::new();
    for container in containers {
        header.extend(((container[0] >> 16) as u16).to_le_bytes());
        header.extend(((container.len() - 1) as u16).to_le_bytes());
        offsets.extend(((header_bytes + values.len()) as u32).to_le_bytes());
        let low_bits = container.iter().map(|position| *position as u16);
        if container.len() <= ARRAY_VALUES_MAX {
            values.extend(low_bits.flat_map(u16::to_le_bytes));
        } else {
            let mut bit_set = vec![0_u8; BIT_SET_BYTES];
            low_bits.for_each(|low| bit_set[usize::from(low / 8)] |= 1 << (low % 8));
            values.extend(bit_set);
        }
    }
    [header, offsets, values].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_has_the_bytes_of_the_specification() {
        let expected: [&[u8]; 7] = [
            &[0, 0, 0, 46],
            VECTOR_MAGIC,
            &[1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            &[0x3A, 0x30, 0, 0, 2, 0, 0, 0],
            &[0, 0, 1, 0, 1, 0, 0, 0],
            &[24, 0, 0, 0, 28, 0, 0, 0],
            &[1, 0, 3, 0, 5, 0],
        ];
        let blob = vector_blob(&[1, 3, 65_541]);
        assert_eq!(blob[..blob.len() - 4], expected.concat()[..]);

        let dense = roaring_bitmap(&Vec::from_iter(0..=4096));
        assert_eq!(dense.len(), 16 + BIT_SET_BYTES);
        assert_eq!(dense[16 + 511..16 + 514], [255, 1, 0]);
    }
}
