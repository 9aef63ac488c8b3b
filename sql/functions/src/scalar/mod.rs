//! Scalar functions, one file or folder for each category of the manual.

pub(super) mod bytes;
pub(super) mod clock;
pub(super) mod collection;
pub(super) mod conditional;
pub mod json;
pub mod math;
pub(super) mod object;
pub(super) mod random;
pub(crate) mod regex;
pub mod string;
pub(super) mod system;
pub mod temporal;
pub(super) mod unsupported;
pub(super) mod url;
pub(crate) mod variant;
