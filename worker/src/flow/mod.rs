//! What tasks and the exchange share: events, channels with their credit, a task's mailbox and metrics, and the waker of a
//! slot thread. Depends on neither.

pub mod cell;
pub mod channel;
pub mod debloat;
pub mod event;
pub mod inbox;
pub mod meter;
pub mod partials;
mod pauses;
mod rates;
pub mod rounds;
pub mod wake_condition;
pub mod waker;
