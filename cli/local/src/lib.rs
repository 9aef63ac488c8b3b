//! A cluster on one machine: the launcher and supervisor behind `holdfast up`, and the means to watch and disturb it.
//!
//! [`layout`] decides the processes of a directory, [`launcher`] starts them under a [`supervisor`], and [`health`] checks
//! them. [`links`] cuts or delays their connections, and [`probe`] measures their availability. The command line, the drill,
//! the end-to-end tests and the benchmarks all use this crate. It knows the servers only as processes with a REST API.

pub mod certificates;
pub mod connect;
mod error;
pub mod exit;
pub mod files;
pub mod health;
pub mod keys;
pub mod launcher;
pub mod layout;
pub mod links;
pub mod lock;
pub mod logs;
pub mod machine;
pub mod pids;
pub mod ports;
pub mod probe;
pub mod random;
pub mod settings;
pub mod supervisor;
pub mod time;
pub mod zookeeper;

pub use error::{IoContext, LocalError, Result};

/// Where lines for the user go. Each function takes one line without its newline.
#[derive(Debug, Clone, Copy)]
pub struct Console {
    pub out: fn(&str),
    pub err: fn(&str),
}
