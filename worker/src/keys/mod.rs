//! Values as bytes: columns reduced to five kinds, canonical keys, whole rows, and the table that numbers keys. Must not know
//! operators.

pub mod canonical;
pub mod column;
pub mod interner;
pub mod row;
