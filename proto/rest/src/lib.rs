//! The REST API as its callers see it: the JSON bodies ([`model`]) and the client that sends them ([`client`]).
//!
//! The coordinator computes these bodies from its state; the command line, the local launcher and the drill read them.

pub mod client;
pub mod job_lookup;
pub mod model;
pub mod resolver;
