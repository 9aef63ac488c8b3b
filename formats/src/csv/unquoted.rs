//! The scanner's fast path for runs without quotes and escapes, with AVX2. Pure.
//!
//! One loop makes a bitmap for each block, and another turns the bitmaps into offsets. Neither has an unpredictable branch.

use super::scanner::{BLOCK, FieldOffsets, RUN_BYTES_MAX, SpecialBytes};
use std::arch::x86_64::{_mm256_cmpeq_epi8, _mm256_movemask_epi8, _mm256_set1_epi8, _mm256_setr_epi64x};

/// Offsets that are written at a time, even if a block has fewer.
const STEP: usize = 6;

/// As [`FieldOffsets::cut`], though the run may be shorter. `None` if the general scanner has to decide.
#[allow(unsafe_code)] // Instructions that are detected at run time can be called in no other way.
pub(super) fn cut(
    offsets: &mut FieldOffsets,
    input: &[u8],
    marks: SpecialBytes,
    width: usize,
    records_max: usize,
) -> Option<usize> {
    if !(is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("bmi1")
        && is_x86_feature_detected!("popcnt"))
    {
        return None;
    }
    // SAFETY: the processor has the function's target features, which is its only requirement.
    let (fields, lines) = unsafe { find_fields(&mut offsets.begins, input, marks, records_max) }?;
    if lines == 0 || lines * width > fields {
        return None;
    }
    offsets.records.clear();
    offsets
        .records
        .extend((0..lines + 1).map(|line| offsets.begins[line * width]));
    (offsets.has_quotes, offsets.has_inner_lines) = (false, false);
    // These are as many as the line ends, so none is left within a record.
    let are_regular = offsets.records[1..]
        .iter()
        .all(|end| input[*end as usize - 1] == b'\n');
    are_regular.then_some(lines.min(records_max))
}

/// One bit for each byte that is `byte`.
#[inline]
#[target_feature(enable = "avx2")]
fn equal(block: &[u8; BLOCK], byte: u8) -> u64 {
    let word = |at: usize| i64::from_le_bytes(block.as_chunks().0[at]);
    let bits = |at: usize| {
        let half = _mm256_setr_epi64x(word(at), word(at + 1), word(at + 2), word(at + 3));
        let same = _mm256_cmpeq_epi8(half, _mm256_set1_epi8(byte.cast_signed()));
        u64::from(_mm256_movemask_epi8(same).cast_unsigned())
    };
    bits(0) | bits(4) << 32
}

/// Writes where the fields begin, and returns the number of complete fields and lines. Later items of `begins` are garbage.
#[target_feature(enable = "avx2,bmi1,popcnt")]
fn find_fields(
    begins: &mut Vec<u32>,
    input: &[u8],
    marks: SpecialBytes,
    lines_max: usize,
) -> Option<(usize, usize)> {
    let mut bitmaps = [0u64; RUN_BYTES_MAX / BLOCK];
    let (mut blocks, mut fields, mut lines) = (0, 0, 0);
    for (bitmap, block) in bitmaps.iter_mut().zip(input.as_chunks().0) {
        if matches!(marks.quote, Some(quote) if equal(block, quote) != 0)
            || matches!(marks.escape, Some(escape) if equal(block, escape) != 0)
        {
            return None;
        }
        let line_ends = equal(block, b'\n');
        *bitmap = line_ends | equal(block, marks.delimiter);
        blocks += 1;
        fields += bitmap.count_ones() as usize;
        lines += line_ends.count_ones() as usize;
        if lines >= lines_max {
            break;
        }
    }
    begins.resize(1 + fields + STEP, 0);
    let begins = &mut begins[1..];
    let (mut found, mut base) = (0, 1);
    for bitmap in &bitmaps[..blocks] {
        let (mut bits, mut at) = (*bitmap, found);
        found += bits.count_ones() as usize;
        loop {
            for begin in &mut begins[at..at + STEP] {
                *begin = base + bits.trailing_zeros();
                bits &= bits.wrapping_sub(1);
            }
            at += STEP;
            if at >= found {
                break;
            }
        }
        base += BLOCK as u32;
    }
    Some((fields, lines))
}
