//! Keeps a worker below its memory limit. Operators account their state, and the guard compares the process's resident memory
//! with the limit. Independent of tasks or threads: `engine/memory.rs` runs the guard and stops the attempts that it names.
//! docs/internals/adr/0018 has the reasons.

mod account;
mod guard;
mod limit;

pub use account::{AttemptMemory, OperatorAccount, OperatorMemory};
pub use guard::{MemoryCheck, MemoryGuard};
pub use limit::{MemoryUsage, ProcessMemory, ResidentMemory, limit_bytes};
