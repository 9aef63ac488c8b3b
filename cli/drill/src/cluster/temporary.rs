//! Starts the drill's own cluster in a temporary directory, with the relays and flags that its faults need.

use super::{DrillCluster, sync_delay_file, temporary_name};
use crate::cases::{self, DrillCase};
use crate::slowdown::Slowdown;
use crate::{DrillError, settings};
use holdfast_common::config::{Configuration, options};
use holdfast_fixtures::FixtureRun;
use holdfast_local::Console;
use holdfast_local::launcher::{self, PreparedCluster};
use holdfast_local::layout::LayoutOptions;
use holdfast_local::links::{ClusterLinks, link_end, through_relays};
use holdfast_local::settings::explicit;
use nix::sys::statfs::TMPFS_MAGIC;
use std::path::Path;
use tokio::sync::watch;

/// Workers of a temporary cluster.
pub const WORKERS: u32 = 3;
/// Their default slots: the built-in job still fits after one worker is lost.
const SLOTS: u32 = 2;
/// The default for a slowdown: the job then exchanges its rows between two workers.
const SLOWDOWN_SLOTS: u32 = 1;

/// The links of a temporary cluster that go through relays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayedLinks {
    None,
    /// All links to a coordinator.
    Coordinators,
    /// Also those to the workers' data ports.
    All,
}

impl RelayedLinks {
    /// The links that a case cuts or delays.
    #[must_use]
    pub fn of(case: DrillCase) -> Self {
        match case {
            DrillCase::PartitionMinority
            | DrillCase::PartitionOneWay
            | DrillCase::PartitionWorkers
            | DrillCase::SlowNetwork => Self::All,
            _ if cases::needs_relays(case) => Self::Coordinators,
            _ => Self::None,
        }
    }
}

/// What a temporary cluster must be like.
#[derive(Clone, Copy)]
pub struct ClusterRequirements<'a> {
    /// The user's settings. Those that [`settings::isolated`] drops reach no process.
    pub settings: &'a Configuration,
    /// The directory below which it is created.
    pub scratch: &'a Path,
    /// Whether it uses TLS and tokens.
    pub secure: bool,
    /// The slots that each worker gets at least, whatever the settings say.
    pub slots_min: u32,
    pub relays: RelayedLinks,
    /// The one slow case that it is for.
    pub slowdown: Option<Slowdown>,
    /// The input files of the user's job. With them, connectors are replaced and any coordinator's disk can become slow.
    pub input: Option<&'a Path>,
}

impl ClusterRequirements<'_> {
    /// The slots of each worker.
    #[must_use]
    pub fn slots(&self) -> u32 {
        let default = self.slowdown.map_or(SLOTS, |_| SLOWDOWN_SLOTS);
        let slots = explicit(self.settings, &options::TM_SLOTS).unwrap_or(default);
        slots.max(self.slots_min)
    }

    fn prepare(
        &self,
        root: &Path,
        settings: &Configuration,
        workers: u32,
    ) -> Result<PreparedCluster, DrillError> {
        let layout = LayoutOptions {
            coordinators: Some(3),
            workers: Some(workers),
            slots: Some(self.slots()),
            has_new_settings: false,
            secure: self.secure,
            zookeeper: false,
        };
        let mut prepared = launcher::prepare(&root.join("cluster"), &layout, settings)?;
        for spec in &mut prepared.specs {
            // The user's settings include those of the environment, which would bring the dropped ones back.
            spec.inherits_settings = false;
            spec.extra_args
                .extend(["--drill-parent".to_owned(), std::process::id().to_string()]);
        }
        Ok(prepared)
    }

    fn add_flags(&self, prepared: &mut PreparedCluster, fixtures: Option<&FixtureRun>) {
        let has_slow_disks = fixtures.is_some() || matches!(self.slowdown, Some(Slowdown::Disk(_)));
        for spec in &mut prepared.specs {
            let mut add = |flag: &str, value: String| spec.extra_args.extend([flag.to_owned(), value]);
            if has_slow_disks && spec.entry.role == "coordinator" {
                add(
                    "--drill-sync-delay-file",
                    sync_delay_file(&spec.entry).display().to_string(),
                );
            }
            if let Some(run) = fixtures {
                add("--drill-fixtures", run.dir().display().to_string());
                add("--drill-process", link_end(&spec.entry));
            }
        }
    }
}

impl DrillCluster {
    /// Starts a cluster for the drill in a new directory. `None` if the drill is stopped before it is up.
    ///
    /// # Errors
    /// If it does not become healthy.
    pub async fn start(
        wanted: &ClusterRequirements<'_>,
        stopping: &mut watch::Receiver<bool>,
        console: Console,
    ) -> Result<Option<Self>, DrillError> {
        announce(wanted, console);
        let settings = settings::isolated(wanted.settings)?;
        let root = launcher::create_dir(&wanted.scratch.join(temporary_name()))?;
        let create_fixtures = |input| FixtureRun::create(&root.join("fixtures"), input);
        let fixtures = wanted.input.map(create_fixtures).transpose()?;
        if wanted.relays != RelayedLinks::None {
            // Coordinators bootstrap only if all have the same peer addresses. Afterwards each can have its own relays.
            match wanted
                .prepare(&root, &settings, 0)?
                .start(stopping, console)
                .await?
            {
                Some(bootstrapped) => bootstrapped.stop().await,
                None => return Ok(abandoned(&root)),
            }
        }
        let mut prepared = wanted.prepare(&root, &settings, WORKERS)?;
        let mut links = None;
        if wanted.relays != RelayedLinks::None {
            let mut net = through_relays(&mut prepared.specs).await?;
            if wanted.relays == RelayedLinks::All {
                prepared.relay_data_ports(&mut net).await?;
            }
            links = Some(ClusterLinks::InProcess(net));
        }
        wanted.add_flags(&mut prepared, fixtures.as_ref());
        let dir = prepared.dir.clone();
        let Some(running) = prepared.start(stopping, console).await? else {
            return Ok(abandoned(&root));
        };
        match Self::connect(dir, settings, links, console) {
            Ok(cluster) => Ok(Some(Self {
                own: Some((running, root)),
                slowdown: wanted.slowdown,
                fixtures,
                ..cluster
            })),
            Err(error) => {
                running.stop().await;
                Err(error)
            }
        }
    }
}

fn announce(wanted: &ClusterRequirements<'_>, console: Console) {
    let slots = wanted.slots();
    let plural = if slots == 1 { "" } else { "s" };
    (console.err)(&format!(
        "starting a cluster: 3 coordinators, {WORKERS} workers with {slots} slot{plural} each"
    ));
    if nix::sys::statfs::statfs(wanted.scratch).is_ok_and(|disk| disk.filesystem_type() == TMPFS_MAGIC) {
        (console.err)(&format!(
            "note: {} is a tmpfs, so no write waits for a disk; use --scratch to name a directory on a disk",
            wanted.scratch.display()
        ));
    }
}

/// A cluster that never came to be leaves nothing behind.
fn abandoned(root: &Path) -> Option<DrillCluster> {
    let _ = std::fs::remove_dir_all(root);
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn slots_are_the_settings_or_the_drills_unless_the_job_needs_more() {
        let five = Configuration::from_pairs([("taskmanager.numberOfTaskSlots", "5")]).unwrap();
        for (settings, slots_min, slots) in [(&Configuration::new(), 1, SLOTS), (&five, 1, 5), (&five, 8, 8)]
        {
            let wanted = ClusterRequirements {
                settings,
                scratch: Path::new("/tmp"),
                secure: false,
                slots_min,
                relays: RelayedLinks::None,
                slowdown: None,
                input: None,
            };
            assert_eq!(wanted.slots(), slots);
        }
    }
}
