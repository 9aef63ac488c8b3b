//! Faults that tests place inside the product: crash points and seeded bugs.
//!
//! Without the feature `inject`, which no release has, every call here is a constant and compiles to nothing. With it, a
//! process reads two environment variables when it first passes a call:
//!
//! - `HOLDFAST_INJECT=point=NAME,hit=N,action=abort|power|delay:MS|error` arms one crash point for its N-th passage.
//! - `HOLDFAST_BUG=NAME` switches one seeded bug on.
//!
//! With `error` the step at the point fails as it could fail in production: a disk refuses a write, a message does not
//! arrive, an answer is lost. What the code around it makes of that is what is tried ([`points::OnError`]).
//!
//! What fires is appended as one line to the file named by `HOLDFAST_INJECT_LOG`, so that a harness can tell a run in
//! which nothing fired. A harness that appends the line [`DISARMED`] to it keeps points from firing later.
//!
//! The names are defined in [`points`] and [`bugs`], and nowhere else may new ones be made up.

pub mod bugs;
pub mod points;

use std::io;

/// Whether this build has crash points and seeded bugs at all.
pub const COMPILED_IN: bool = cfg!(feature = "inject");

/// The line with which a harness ends the time in which armed points fire.
pub const DISARMED: &str = "disarmed";

/// Passes a crash point. `Ok(())` unless the point is armed with `error` for this passage; the caller leads the error to
/// where a real failure of the step goes.
///
/// # Errors
/// The injected error, of kind [`io::ErrorKind::Other`].
#[inline]
pub fn point(name: &'static str) -> io::Result<()> {
    #[cfg(feature = "inject")]
    {
        armed::point(name)
    }
    #[cfg(not(feature = "inject"))]
    {
        let _ = name;
        Ok(())
    }
}

/// Passes a crash point at which nothing can fail ([`points::OnError::Aborts`]): an `error` armed there is an abort.
#[inline]
pub fn pass(name: &'static str) {
    if point(name).is_err() {
        std::process::abort();
    }
}

/// Whether the seeded bug `name` is on. Code reads `if inject::bug(bugs::X) { wrong } else { right }`.
#[inline]
#[must_use]
pub fn bug(name: &'static str) -> bool {
    #[cfg(feature = "inject")]
    {
        armed::bug(name)
    }
    #[cfg(not(feature = "inject"))]
    {
        let _ = name;
        false
    }
}

/// Whether invariants are asserted: with debug assertions, unless a seeded bug is on. Such a bug tests a checker, so no
/// assertion may end the process before the checker can see the effect.
#[inline]
#[must_use]
pub fn asserts_invariants() -> bool {
    #[cfg(feature = "inject")]
    if armed::seeded_bug().is_some() {
        return false;
    }
    cfg!(debug_assertions)
}

/// A `debug_assert!` that is off under a seeded bug ([`inject::asserts_invariants`](crate::inject::asserts_invariants)). The
/// message says what must hold.
#[macro_export]
macro_rules! assert_invariant {
    ($holds:expr, $($message:tt)+) => {
        if $crate::inject::asserts_invariants() {
            assert!($holds, "invariant violated: {}", format_args!($($message)+));
        }
    };
}

#[cfg(feature = "inject")]
mod armed;
