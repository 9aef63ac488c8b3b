//! `holdfast drill`: injects faults into a cluster, and measures what clients and output notice. [`run`] drills the built-in
//! job, and [`own_job`] the user's script by a [`plan`].
//!
//! Faults and measurements come from outside: signals, sockets, files and REST. The moments in between (detection, election)
//! come from the timestamps in the processes' logs. The evaluation is pure: [`stats`], [`rows`], [`cases`], [`result`],
//! [`slowdown`], [`html`] and [`svg`]. The benchmarks evaluate other systems with the same code.

pub mod cases;
mod change;
mod checkpoints;
mod cluster;
mod error;
mod events;
mod fault;
mod fill;
pub mod format;
pub mod html;
mod job;
mod job_state;
mod kv_probe;
pub mod own_job;
mod partition;
pub mod plan;
pub mod remote;
pub mod report;
pub mod result;
pub mod rows;
mod runner;
pub mod seed;
mod session;
pub mod settings;
pub mod slowdown;
mod state;
pub mod stats;
mod storage;
pub mod svg;
pub mod timeline;
pub mod verdict;
mod watch;

pub use error::{DrillError, NotSteady, UnsupportedCase};
pub use runner::{DrillOptions, DrillRun, DrillTarget, run};
