//! The scanner's fast path for runs without quotes and escapes, with AVX2 or AVX-512. Pure.
//!
//! Each block becomes a bitmap, and that becomes offsets: with AVX2 a fixed number at a time, with AVX-512 in one
//! instruction. No loop has an unpredictable branch.

use super::scanner::{BLOCK, FieldOffsets, RUN_BYTES_MAX, SpecialBytes};
use std::arch::x86_64::{
    __m512i, _mm_extract_epi32, _mm256_cmpeq_epi8, _mm256_movemask_epi8, _mm256_set1_epi8,
    _mm256_setr_epi64x, _mm512_add_epi32, _mm512_castsi512_si128, _mm512_cmpeq_epi8_mask,
    _mm512_cvtepu8_epi32, _mm512_extracti32x4_epi32, _mm512_maskz_compress_epi8, _mm512_set1_epi8,
    _mm512_set1_epi32, _mm512_setr_epi64, _pdep_u64,
};

/// Offsets that are written at a time, even if a block has fewer.
const STEP: usize = 6;

/// As [`FieldOffsets::cut`], though the run may be shorter. `None` if the general scanner has to decide.
pub(super) fn cut(
    offsets: &mut FieldOffsets,
    input: &[u8],
    marks: SpecialBytes,
    width: usize,
    records_max: usize,
) -> Option<usize> {
    let (fields, lines) = find_fields(
        VectorWidth::Widest,
        &mut offsets.begins,
        input,
        marks,
        records_max,
    )?;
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

#[derive(Clone, Copy, PartialEq)]
enum VectorWidth {
    Widest,
    #[cfg(test)]
    Bits256,
}

/// Writes where the fields begin, and returns the number of complete fields and lines. Later items of `begins` are garbage.
#[allow(unsafe_code)] // Instructions that are detected at run time can be called in no other way.
fn find_fields(
    vectors: VectorWidth,
    begins: &mut Vec<u32>,
    input: &[u8],
    marks: SpecialBytes,
    lines_max: usize,
) -> Option<(usize, usize)> {
    if !(is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("bmi1")
        && is_x86_feature_detected!("bmi2")
        && is_x86_feature_detected!("popcnt"))
    {
        return None;
    }
    let has_512 = is_x86_feature_detected!("avx512bw") && is_x86_feature_detected!("avx512vbmi2");
    let find = if has_512 && vectors == VectorWidth::Widest {
        find_fields_512
    } else {
        find_fields_256
    };
    // SAFETY: the processor has the function's target features, which is its only requirement.
    unsafe { find(begins, input, marks, lines_max) }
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

#[target_feature(enable = "avx2,bmi1,popcnt")]
fn find_fields_256(
    begins: &mut Vec<u32>,
    input: &[u8],
    marks: SpecialBytes,
    lines_max: usize,
) -> Option<(usize, usize)> {
    let (blocks, _) = input[..input.len().min(RUN_BYTES_MAX)].as_chunks();
    let (mut fields, mut lines, mut base) = (0, 0, 1);
    for block in blocks {
        if matches!(marks.quote, Some(quote) if equal(block, quote) != 0)
            || matches!(marks.escape, Some(escape) if equal(block, escape) != 0)
        {
            return None;
        }
        let line_ends = equal(block, b'\n');
        let mut bits = line_ends | equal(block, marks.delimiter);
        let mut at = 1 + fields;
        fields += bits.count_ones() as usize;
        lines += line_ends.count_ones() as usize;
        if begins.len() <= fields + STEP {
            begins.resize(2 * fields + BLOCK, 0);
        }
        loop {
            for begin in &mut begins[at..at + STEP] {
                *begin = base + bits.trailing_zeros();
                bits &= bits.wrapping_sub(1);
            }
            at += STEP;
            if at > fields {
                break;
            }
        }
        if lines >= lines_max {
            break;
        }
        base += BLOCK as u32;
    }
    Some((fields, lines))
}

/// The compiler makes one instruction of it.
#[inline]
#[target_feature(enable = "avx512bw")]
fn load_512(block: &[u8; BLOCK]) -> __m512i {
    let word = |at: usize| i64::from_le_bytes(block.as_chunks().0[at]);
    _mm512_setr_epi64(
        word(0),
        word(1),
        word(2),
        word(3),
        word(4),
        word(5),
        word(6),
        word(7),
    )
}

#[target_feature(enable = "avx512bw,avx512vbmi2,bmi2,popcnt")]
fn find_fields_512(
    begins: &mut Vec<u32>,
    input: &[u8],
    marks: SpecialBytes,
    lines_max: usize,
) -> Option<(usize, usize)> {
    const LANES: usize = 16;
    let next_offsets = load_512(&std::array::from_fn(|at| at as u8 + 1));
    let (blocks, _) = input[..input.len().min(RUN_BYTES_MAX)].as_chunks();
    let (mut fields, mut lines) = (0, 0);
    for (number, block) in blocks.iter().enumerate() {
        let block = load_512(block);
        let equal = |byte: u8| _mm512_cmpeq_epi8_mask(block, _mm512_set1_epi8(byte.cast_signed()));
        if matches!(marks.quote, Some(quote) if equal(quote) != 0)
            || matches!(marks.escape, Some(escape) if equal(escape) != 0)
        {
            return None;
        }
        let line_ends = equal(b'\n');
        let mut bits = line_ends | equal(marks.delimiter);
        let mut at = 1 + fields;
        if begins.len() < at + BLOCK {
            begins.resize(2 * at + BLOCK, 0);
        }
        fields += bits.count_ones() as usize;
        loop {
            let first = _mm512_castsi512_si128(_mm512_maskz_compress_epi8(bits, next_offsets));
            let offsets = _mm512_add_epi32(
                _mm512_cvtepu8_epi32(first),
                _mm512_set1_epi32((number * BLOCK) as i32),
            );
            begins[at..at + LANES].copy_from_slice(lanes(offsets).as_flattened());
            at += LANES;
            if at > fields {
                break;
            }
            bits = _pdep_u64(u64::MAX << LANES, bits);
        }
        lines += line_ends.count_ones() as usize;
        if lines >= lines_max {
            break;
        }
    }
    Some((fields, lines))
}

/// The compiler makes no instruction of it.
#[inline]
#[target_feature(enable = "avx512bw")]
fn lanes(vector: __m512i) -> [[u32; 4]; 4] {
    let four = |part| {
        [
            _mm_extract_epi32::<0>(part) as u32,
            _mm_extract_epi32::<1>(part) as u32,
            _mm_extract_epi32::<2>(part) as u32,
            _mm_extract_epi32::<3>(part) as u32,
        ]
    };
    [
        four(_mm512_extracti32x4_epi32::<0>(vector)),
        four(_mm512_extracti32x4_epi32::<1>(vector)),
        four(_mm512_extracti32x4_epi32::<2>(vector)),
        four(_mm512_extracti32x4_epi32::<3>(vector)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn each_width_finds_every_field(input in "[a,\n]{64,300}|,{64,200}|(a{0,90}[,\n]){1,9}a{64}") {
            let marks = SpecialBytes { delimiter: b',', quote: Some(b'"'), escape: None };
            let blocks = &input[..input.len() / BLOCK * BLOCK];
            let ends = blocks.match_indices([',', '\n']).map(|(at, _)| at as u32 + 1);
            let expected = ([0].into_iter().chain(ends).collect::<Vec<_>>(), blocks.matches('\n').count());
            for vectors in [VectorWidth::Widest, VectorWidth::Bits256] {
                let mut begins = Vec::new();
                let found = find_fields(vectors, &mut begins, input.as_bytes(), marks, usize::MAX);
                let found = found.map(|(fields, lines)| (begins[..=fields].to_vec(), lines));
                prop_assert_eq!(found.as_ref(), is_x86_feature_detected!("avx2").then_some(&expected));
            }
        }
    }
}
