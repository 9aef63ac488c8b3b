//! Observes the steps of workers' state tables in their log: deltas, compactions, rollbacks and lazy loads. It counts them
//! and reports which worker took which step in the last tick.

use super::faults::Host;
use super::trace;
use holdfast_common::inject::points::{self, POINTS};
use holdfast_worker::state::crash_points::STATE_TARGET;
use std::cell::RefCell;
use std::fmt::Debug;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

/// The steps without which many seeds together give no verdict.
pub const REQUIRED: [&str; 6] = [
    points::STATE_DELTA,
    points::STATE_COMPACT_AFTER,
    points::STATE_ROLLBACK_AFTER,
    points::STATE_LOAD_BEFORE,
    points::STATE_LOAD_LOOKUP,
    points::WORKER_FOLLOW,
];

/// The span in which turmoil runs a host for a tick.
const HOST_SPAN: &str = "node";

thread_local! {
    static RUNNING: RefCell<Host> = const { RefCell::new(String::new()) };
    static TAKEN: RefCell<Vec<(Host, &'static str)>> = const { RefCell::new(Vec::new()) };
}

/// The steps since the last call: each with its worker, by the name of its crash point.
#[must_use]
pub fn take() -> Vec<(Host, &'static str)> {
    TAKEN.with_borrow_mut(std::mem::take)
}

/// The tracing layer that observes them.
pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    Listener.with_filter(filter_fn(|line| {
        line.target() == STATE_TARGET || (line.is_span() && line.name() == HOST_SPAN)
    }))
}

struct Listener;

/// Hands the text of one field on.
struct Text<F>(&'static str, F);

impl<F: FnMut(&str)> Visit for Text<F> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == self.0 {
            self.1(value);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

impl<S: Subscriber> Layer<S> for Listener {
    fn on_new_span(&self, span: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        span.record(&mut Text("name", |host: &str| {
            RUNNING.with_borrow_mut(|running| host.clone_into(running));
        }));
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut Text("what", |what: &str| {
            if let Some(point) = POINTS.iter().find(|point| point.name == what) {
                trace::count(point.name, 1);
                let host = RUNNING.with_borrow(String::clone);
                TAKEN.with_borrow_mut(|taken| taken.push((host, point.name)));
            }
        }));
    }
}
