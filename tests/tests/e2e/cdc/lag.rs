//! The lag that a reader reports, by a clock that the test moves. The server's commits are decades ahead of that clock.

use super::capture::Capture;
use super::readers::create;
use anyhow::{Result, ensure};
use holdfast_common::clock::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use test_kit::database::{Product, Server};
use test_kit::wait::{self, SOON};

const HOUR_MS: u64 = 3_600_000;

struct SteppedClock(AtomicU64);

impl Clock for SteppedClock {
    fn now_ms(&self) -> u64 {
        self.0.load(SeqCst)
    }
}

pub fn grows_until_the_backlog_is_emitted(server: &mut Server) -> Result<()> {
    let clock = Arc::new(SteppedClock(AtomicU64::new(1_000_000_000_000)));
    let mut spec = create(server, "lagging")?;
    // A reader does not take a slot from a connection that seems newer.
    spec.options
        .extend(server.either(Some(("slot.name".to_owned(), "lagging".to_owned())), None));
    let mut capture = Capture::default();
    capture.tables.push(spec);
    capture.clock = Some(clock.clone());
    capture.restore()?;
    clock.0.fetch_add(700, SeqCst);
    ensure!(
        capture.lag_ms() == 700,
        "{} ms before connecting",
        capture.lag_ms()
    );
    capture.expect_rows(0, &["1\t1", "2\t2"])?;

    let rows: Vec<_> = (3..5000).map(|id| format!("({id}, 0)")).collect();
    let backlog = format!("INSERT INTO lagging VALUES {}", rows.join(", "));
    super::unlogged::while_stopped(server, &mut capture, &[&backlog])?;
    capture.until("the backlog's start", |capture| capture.rows(0).len() > 2)?;
    clock.0.fetch_add(HOUR_MS, SeqCst);
    capture.until("half of the backlog", |capture| capture.rows(0).len() > 2500)?;
    ensure!(
        capture.lag_ms() == HOUR_MS,
        "{} ms amid the backlog",
        capture.lag_ms()
    );

    capture.expect_copy(server, 0, "SELECT * FROM lagging")?;
    capture.until("the lag to end", |capture| {
        clock.0.fetch_add(1000, SeqCst);
        capture.lag_ms() < HOUR_MS
    })?;
    capture.stop();
    if server.product == Product::Postgres {
        wait::until("the slot to be free", SOON, || {
            server.sql("SELECT pg_drop_replication_slot('lagging')").map(Some)
        })?;
    }
    Ok(())
}
