//! Binary encodings: physical column types, canonical keys, whole rows, and the interner that numbers keys. Independent of
//! operators.

pub mod canonical;
pub mod column;
pub mod compare;
pub mod interner;
pub mod order;
mod plain;
pub mod row;
