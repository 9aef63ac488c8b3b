//! Whether this process serves strangers, and the end of plain text after an upgrade from release 0.5.0.
//!
//! A cluster of that release may have open ports until it has feature level 6. Its processes that have a key accept plain text
//! too. A coordinator knows such a cluster by a data directory without the file `closed`, and a worker from its leader.

use super::{Endpoint, key_ring, tls};
use holdfast_common::layout::IDENTITY_FILE;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// An empty file in a coordinator's data directory: its cluster was created closed, or has finished the upgrade.
const CLOSED_FILE: &str = "closed";

static IS_INSECURE: AtomicBool = AtomicBool::new(false);
static HAS_OPEN_PORT: AtomicBool = AtomicBool::new(false);
static IS_UPGRADING: AtomicBool = AtomicBool::new(false);
static TRUST_CHANGES: AtomicU64 = AtomicU64::new(0);

/// Whom a process serves. The numbers are sent to the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PortExposure {
    /// Every port is protected, or on loopback. Release 0.5.0 reports nothing, which reads as this.
    #[default]
    Closed = 0,
    /// It has an unprotected port beyond loopback, as before the upgrade.
    Open = 1,
    /// It has a key, and accepts plain text until the upgrade ends.
    Mixed = 2,
    /// `security.insecure` is set.
    Insecure = 3,
}

/// What a process reports of its security.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessSecurity {
    pub exposure: PortExposure,
    /// The id of its newest key; 0 without a key.
    pub key_id: u32,
}

impl ProcessSecurity {
    /// That of this process.
    #[must_use]
    pub fn own() -> Self {
        let is_mixed = |endpoint| tls(endpoint).is_some_and(|tls| tls.accepts_plain_text());
        let exposure = match () {
            () if IS_INSECURE.load(Ordering::Relaxed) => PortExposure::Insecure,
            () if HAS_OPEN_PORT.load(Ordering::Relaxed) => PortExposure::Open,
            () if is_mixed(Endpoint::Internal) || is_mixed(Endpoint::Rest) => PortExposure::Mixed,
            () => PortExposure::Closed,
        };
        let key_id = key_ring().map_or(0, |ring| ring.newest.id());
        Self { exposure, key_id }
    }

    /// Reads the fields of a message.
    #[must_use]
    pub fn reported(exposure: u32, key_id: u32) -> Self {
        let others = [PortExposure::Open, PortExposure::Mixed, PortExposure::Insecure];
        let exposure = others.into_iter().find(|known| *known as u32 == exposure);
        Self {
            exposure: exposure.unwrap_or_default(),
            key_id,
        }
    }
}

pub(super) fn set_insecure(is_insecure: bool) {
    IS_INSECURE.store(is_insecure, Ordering::Relaxed);
}

/// Records that this process opens an unprotected port beyond loopback.
pub fn note_open_port() {
    HAS_OPEN_PORT.store(true, Ordering::Relaxed);
}

/// Whether the cluster is from release 0.5.0, and may still have open ports.
#[must_use]
pub fn is_upgrading() -> bool {
    IS_UPGRADING.load(Ordering::Relaxed)
}

/// See [`is_upgrading`].
pub fn set_upgrading(is_upgrading: bool) {
    if IS_UPGRADING.swap(is_upgrading, Ordering::Relaxed) != is_upgrading {
        note_trust_change();
    }
}

/// Whether a key leaves the process's ports open to those who have none.
pub(crate) fn is_key_optional() -> bool {
    is_upgrading() || IS_INSECURE.load(Ordering::Relaxed)
}

/// Makes the RPC port check its open connections again.
pub(super) fn note_trust_change() {
    TRUST_CHANGES.fetch_add(1, Ordering::Release);
}

pub(crate) fn trust_changes() -> u64 {
    TRUST_CHANGES.load(Ordering::Acquire)
}

/// Whether a coordinator's data directory belongs to a cluster that may still have open ports. It blocks.
#[must_use]
pub fn predates_closing(data_dir: &Path) -> bool {
    data_dir.join(IDENTITY_FILE).exists() && !data_dir.join(CLOSED_FILE).exists()
}

/// Records durably in an existing directory that its cluster is closed. It blocks.
///
/// # Errors
/// Those of the operating system.
pub fn mark_closed(data_dir: &Path) -> io::Result<()> {
    let path = data_dir.join(CLOSED_FILE);
    if !path.exists() {
        File::create(path)?;
        File::open(data_dir)?.sync_all()?;
    }
    Ok(())
}
