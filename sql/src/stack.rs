//! Runs planning on a thread with a large stack. The parser, the binder, the optimizer and the destructors of their trees recurse
//! once for every level of a script. The caller may be a runtime thread with a small stack, and an overflow aborts the process.

use crate::error::{PlanError, PlanErrorKind, Pos, Result};
use holdfast_common::limits::PLAN_STACK_BYTES;

/// Does `work` on a thread with a large stack and waits for it. A panic is passed on.
pub(crate) fn deep<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("plan".to_owned())
            .stack_size(PLAN_STACK_BYTES)
            .spawn_scoped(scope, work)
            .map_err(|error| {
                let text = format!(
                    "failed to start a planning thread with a stack of {} MiB: {error}",
                    PLAN_STACK_BYTES >> 20
                );
                PlanError::of_kind(PlanErrorKind::System, Pos::default(), text).caused_by(error)
            })?;
        match thread.join() {
            Ok(done) => Ok(done),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_result_comes_back_and_a_panic_is_passed_on() {
        assert_eq!(deep(|| 7).unwrap(), 7);
        let panic = std::panic::catch_unwind(|| deep(|| -> u32 { panic!("broken") })).unwrap_err();
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"broken"));
    }
}
