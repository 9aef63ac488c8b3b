//! Reads the fields of a message of the log. Every method returns `None` if the message is too short. Pure.

#[derive(Clone, Copy)]
pub(super) struct LogBytes<'a>(pub &'a [u8]);

impl<'a> LogBytes<'a> {
    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    /// A big-endian number of at most 8 bytes.
    pub(super) fn big(&mut self, count: usize) -> Option<u64> {
        Some(
            self.take(count)?
                .iter()
                .fold(0, |number, byte| (number << 8) | u64::from(*byte)),
        )
    }

    /// A little-endian number of at most 8 bytes.
    pub(super) fn little(&mut self, count: usize) -> Option<u64> {
        Some(
            self.take(count)?
                .iter()
                .rfold(0, |number, byte| (number << 8) | u64::from(*byte)),
        )
    }

    /// Bytes that follow their little-endian length of `width` bytes.
    pub(super) fn prefixed(&mut self, width: usize) -> Option<&'a [u8]> {
        let length = self.little(width)?;
        self.take(length.try_into().ok()?)
    }

    /// MySQL's length-encoded integer.
    pub(super) fn packed(&mut self) -> Option<usize> {
        let number = match self.byte()? {
            0xfc => self.little(2)?,
            0xfd => self.little(3)?,
            0xfe => self.little(8)?,
            short => short.into(),
        };
        number.try_into().ok()
    }

    /// Bytes that follow their length-encoded length.
    pub(super) fn packed_bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.packed()?;
        self.take(length)
    }

    /// A text that ends with a zero byte.
    pub(super) fn terminated(&mut self) -> Option<String> {
        let text = self.take(memchr::memchr(0, self.0)?)?;
        self.byte()?;
        Some(String::from_utf8_lossy(text).into_owned())
    }
}
