//! A canonical value of nine bytes, such as a number or a time, as one word that sorts as the bytes do.

/// `None` for any other value.
#[inline(always)]
pub(super) fn word_of(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.strip_prefix(&[1])?.try_into().ok()?))
}

/// The reverse of [`word_of`].
#[inline(always)]
pub(super) fn word_bytes(word: u64) -> [u8; 9] {
    holdfast_common::keys::i64_field(integer_of_word(word))
}

/// The word of an integer, without writing its bytes: reading bytes that were just written stalls the processor.
#[inline(always)]
pub(super) fn word_of_integer(value: i64) -> u64 {
    value.cast_unsigned() ^ (1 << 63)
}

/// The reverse of [`word_of_integer`].
#[inline(always)]
pub(super) fn integer_of_word(word: u64) -> i64 {
    (word ^ (1 << 63)).cast_signed()
}
