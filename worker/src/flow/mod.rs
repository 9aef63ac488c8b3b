//! What tasks and the exchange share: events, channels with their credit, a task's mailbox, and what wakes a slot. Must not
//! know either of the two.

pub mod cell;
pub mod channel;
pub mod debloat;
pub mod event;
pub mod meter;
mod pauses;
mod rates;
pub mod rounds;
pub mod waker;
