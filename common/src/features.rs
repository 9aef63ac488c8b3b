//! Feature levels: what the processes of a cluster may write and ask of each other.
//!
//! | level | first build | adds |
//! |---|---|---|
//! | 1 | 01c8cf5 | |
//! | 2 | the next | a coordinator's number returns with an empty disk |

/// The level of this build. Raised by one whenever a release writes what its predecessor does not understand.
pub const FEATURE_LEVEL: u32 = 2;
