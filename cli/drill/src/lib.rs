//! `holdfast drill`: injects the same fault into a local cluster again and again, and measures what clients and output notice.
//!
//! Faults and measurements come from outside: signals, sockets, files and REST. The moments in between (detection, election)
//! come from the timestamps in the processes' logs. The evaluation is pure: [`stats`], [`rows`], [`cases`], [`result`],
//! [`slowdown`], [`html`] and [`svg`]. The benchmarks evaluate other systems with the same code.

pub mod cases;
mod change;
mod cluster;
mod error;
mod events;
mod fault;
mod fill;
pub mod format;
pub mod html;
mod job;
mod kv_probe;
pub mod result;
pub mod rows;
mod runner;
mod session;
pub mod slowdown;
mod state;
pub mod stats;
mod storage;
pub mod svg;
mod watch;

pub use error::{DrillError, NotSteady, UnsupportedCase};
pub use runner::{DrillOptions, DrillRun, DrillTarget, run};
