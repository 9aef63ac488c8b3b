//! Damaged checkpoints: why a job cannot restore, and the results of `fsck`.

use serde::{Deserialize, Serialize};

/// Why a job waits with damaged checkpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamageInfo {
    /// Since when, in milliseconds since the epoch.
    pub since: u64,
    /// The checkpoints that cannot be restored.
    pub checkpoints: Vec<u64>,
    /// The first missing or corrupt objects, those of the newest checkpoint first.
    pub objects: Vec<String>,
    /// The newest intact checkpoint; null if there is none.
    pub restorable: Option<u64>,
    /// Why going back to that one, or to nothing, would not give the exact result.
    pub obstacles: Vec<String>,
    /// What to do.
    pub advice: String,
    /// The checkpoint's objects are intact, but a transaction of it is lost, which `objects` describes.
    #[serde(default)]
    pub transaction_lost: bool,
}

impl DamageInfo {
    /// A description that lists up to `objects_max` objects.
    #[must_use]
    pub fn summary(&self, objects_max: usize) -> String {
        let mut objects: Vec<&str> = self
            .objects
            .iter()
            .take(objects_max)
            .map(String::as_str)
            .collect();
        objects.extend((self.objects.len() > objects_max).then_some("and more"));
        if self.transaction_lost {
            return format!(
                "is blocked by a lost transaction: {}. It does not fall back by itself, because {}",
                objects.join("; "),
                self.obstacles.join("; ")
            );
        }
        let step = match self.restorable {
            Some(checkpoint) => format!("Restoring checkpoint {checkpoint}"),
            None => "No checkpoint is intact, and starting without state".to_owned(),
        };
        format!(
            "is blocked by damaged checkpoints: {}. {step} would break exactly-once results: {}",
            objects.join("; "),
            self.obstacles.join("; ")
        )
    }
}

/// What is wrong with an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FsckKind {
    /// A retained checkpoint names it, and it is not there.
    Missing,
    /// Its size or checksum is not what a retained checkpoint says.
    Corrupt,
    /// No checkpoint names it, and no collection is about to delete it.
    Orphaned,
}

/// An object that is missing, corrupt or orphaned.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FsckObject {
    /// What is wrong.
    pub kind: FsckKind,
    /// The job below whose directory it is stored.
    pub jid: String,
    /// Its path in snapshot storage.
    pub path: String,
    /// The retained checkpoints that name it.
    pub checkpoints: Vec<u64>,
    /// What does not match, if it is corrupt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Response of `/v1/jobs/:id/checkpoints/fsck` and `/v1/checkpoints/fsck`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FsckPage {
    /// Objects that were read and compared.
    pub checked_objects: u64,
    /// Their bytes.
    pub checked_bytes: u64,
    /// What was found.
    pub objects: Vec<FsckObject>,
    /// The value of `?after=` for the next request; absent in the last answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}
