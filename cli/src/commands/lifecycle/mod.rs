//! The commands by which a job outlives its script: savepoints, restores, updates and rescales.
//!
//! Each asks for an operation under an id of its own choice, so that it can repeat the request at another leader, and then
//! waits until the log has the outcome.

mod accept;
mod apply;
mod rescale;
mod resnapshot;
mod savepoint;
mod starts;
mod table_checks;
mod update;

pub use accept::accept;
pub use apply::apply;
pub use rescale::rescale;
pub use resnapshot::resnapshot;
pub use savepoint::{cancel, checkpoint, savepoint, stop};
pub use update::{inserts, update};
