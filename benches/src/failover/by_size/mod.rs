//! Recovery over the size of state: one job of each system grows through the sizes, and loses workers at each.

pub mod args;
pub mod clusters;
pub mod input;
pub mod page;

use crate::large_state::output_gap::{JobCheckpoints, PrintedResults, shift_phase};
use crate::output::Machine;
use anyhow::Result;
use clusters::OneSlotWorkers;
use input::Input;
use serde::{Deserialize, Serialize};

/// The results' path below docs/.
pub const RESULTS: &str = "data/failover-by-size.json";

/// One run of all systems.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SizeResults {
    /// Where.
    pub machine: Machine,
    /// The day.
    pub measured: String,
    /// One for each system.
    pub curves: Vec<Curve>,
}

/// One system at all sizes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Curve {
    /// Its name, version and state backend.
    pub system: String,
    /// The smallest size first.
    pub points: Vec<Point>,
}

/// One system at one size.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Point {
    /// Megabytes of the values in the state.
    pub state_mb: u64,
    /// The system's checkpoint of them, before the first failure.
    pub checkpoint_bytes: u64,
    /// The longest output gap of a subtask without a failure.
    pub undisturbed_ms: f64,
    /// The same for each killed worker.
    pub silent_ms: Vec<f64>,
}

/// Lets a job grow through the sizes of `input`, and kills `kills` workers at each.
///
/// # Errors
/// If the system fails, or does not recover.
pub fn measure(cluster: &mut dyn OneSlotWorkers, input: &Input, kills: usize) -> Result<Curve> {
    let (system, fill) = (cluster.name(), input.empty_directory()?);
    let job = cluster.submit(&input.script(&fill))?;
    let rest = cluster.rest()?;
    let checkpoints = JobCheckpoints {
        rest: &rest,
        job: &job,
    };
    let output = PrintedResults::follow(cluster.logs()?);
    let mut points = Vec::new();
    for state_mb in input.sizes_mb.iter().copied() {
        input.grow_to(state_mb, &fill)?;
        checkpoints.wait_filled(state_mb, &cluster.pids()?)?;
        let mut point = Point {
            state_mb,
            undisturbed_ms: output.undisturbed_ms()?,
            checkpoint_bytes: checkpoints.state_bytes()?,
            silent_ms: Vec::new(),
        };
        for kill in 0..kills {
            shift_phase(kill);
            let victim = cluster.busy_worker(&job)?;
            point.silent_ms.push(output.gap_ms(|| {
                checkpoints.fail(|| cluster.kill(victim))?;
                checkpoints.wait_loaded(&cluster.pids()?)
            })?);
            cluster.replace(victim)?;
        }
        eprintln!("{system}: {point:.0?}");
        points.push(point);
    }
    Ok(Curve { system, points })
}
