//! The pieces of Avro's binary encoding, taken from a message that may hold anything. Pure.

use super::schema::{Type, TypeId, Types};

/// Nesting of a value that is passed over. Only a type that contains itself gets there.
const DEPTH_MAX: usize = 500;
/// Values that a message may have, and how many more for each of its bytes. `null` and empty records take no bytes, so a
/// few bytes could ask for billions.
const VALUES_MAX: usize = 1 << 16;
const VALUES_PER_BYTE_MAX: usize = 16;

const ENDED: &str = "the message ends within a value";

/// What is left of a message.
pub(super) struct Input<'m> {
    pub rest: &'m [u8],
    values_left: usize,
}

impl<'m> Input<'m> {
    pub(super) fn new(message: &'m [u8]) -> Self {
        Self {
            rest: message,
            values_left: VALUES_MAX + VALUES_PER_BYTE_MAX * message.len(),
        }
    }

    #[inline]
    pub(super) fn long(&mut self) -> Result<i64, &'static str> {
        let mut zigzag = 0u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.fixed()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err("a number has more than ten bytes")
    }

    #[inline]
    pub(super) fn fixed<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(ENDED)?;
        self.rest = rest;
        Ok(*bytes)
    }

    pub(super) fn boolean(&mut self) -> Result<bool, &'static str> {
        match self.fixed()? {
            [byte @ (0 | 1)] => Ok(byte == 1),
            _ => Err("a boolean is neither 0 nor 1"),
        }
    }

    /// `size` bytes, or as many as a number before them says.
    #[inline]
    pub(super) fn bytes(&mut self, size: Option<usize>) -> Result<&'m [u8], &'static str> {
        let size = match size {
            Some(size) => size,
            None => usize::try_from(self.long()?).map_err(|_| "a length is negative")?,
        };
        self.rest.split_off(..size).ok_or(ENDED)
    }

    /// A union's branch or an enum's symbol.
    #[inline]
    pub(super) fn choice<'c, T>(&mut self, choices: &'c [T]) -> Result<&'c T, &'static str> {
        let chosen = usize::try_from(self.long()?)
            .ok()
            .and_then(|index| choices.get(index));
        chosen.ok_or("the message names a branch or symbol that the schema lacks")
    }

    /// How many members the next block of an array or map has; 0 is the end.
    pub(super) fn block(&mut self) -> Result<usize, &'static str> {
        let count = self.long()?;
        if count < 0 {
            // The block's size in bytes.
            self.long()?;
        }
        let count = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        self.spend(count)?;
        Ok(count)
    }

    fn spend(&mut self, values: usize) -> Result<(), &'static str> {
        let left = self.values_left.checked_sub(values);
        self.values_left = left.ok_or("the message claims more values than it has room for")?;
        Ok(())
    }

    /// Passes over a value that lies within `depth` others.
    pub(super) fn skip(&mut self, types: &Types, id: TypeId, depth: usize) -> Result<(), &'static str> {
        if depth > DEPTH_MAX {
            return Err("a value is nested too deeply");
        }
        match &types[id] {
            Type::Null => Ok(()),
            Type::Boolean => self.boolean().map(drop),
            Type::Int(_) | Type::Long(_) | Type::Enum(_) => self.long().map(drop),
            Type::Float => self.fixed::<4>().map(drop),
            Type::Double => self.fixed::<8>().map(drop),
            Type::Bytes(size, _) => self.bytes(*size).map(drop),
            Type::String => self.bytes(None).map(drop),
            Type::Union(branches) => {
                let branch = *self.choice(branches)?;
                self.skip(types, branch, depth + 1)
            }
            Type::Record(fields) => {
                self.spend(fields.len())?;
                fields
                    .iter()
                    .try_for_each(|field| self.skip(types, field.ty, depth + 1))
            }
            outer @ (Type::Array(member) | Type::Map(member)) => {
                while let count @ 1.. = self.block()? {
                    for _ in 0..count {
                        if matches!(outer, Type::Map(_)) {
                            self.bytes(None)?;
                        }
                        self.skip(types, *member, depth + 1)?;
                    }
                }
                Ok(())
            }
        }
    }
}
