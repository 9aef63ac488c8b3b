//! `ORDER BY`. `temporal` sorts a stream by its event time. `batch` is the blocking operator of batch jobs: an external merge
//! sort whose `runs` are state.

mod batch;
mod cutoffs;
mod factory;
mod merge;
mod record;
mod runs;
mod temporal;

#[cfg(test)]
mod tests;
