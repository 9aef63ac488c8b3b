//! The simulators, which link the product. Tests with real processes use the crate `test-kit`.

pub mod sim;
