//! Snapshot storage: where checkpoints are stored, and the format of their manifests.
//!
//! The objects of a checkpoint are immutable, and reads verify their recorded size and checksum. This crate does not know
//! what an object means or when it may be deleted, and it reads no wall clock.

mod addresses;
mod artifacts;
mod azure;
mod cached_file;
mod directory;
mod error;
#[doc(hidden)]
pub mod fault_injection;
mod files;
mod google;
mod guarantees;
mod hadoop;
mod hdfs;
pub mod http;
mod location;
mod manifest;
mod marker;
pub mod mounts;
mod outages;
pub mod output_directory;
mod pages;
mod parents;
mod rotation;
mod s3;
pub mod savepoint;
mod settings;
mod staged;
mod store;
mod takeover;

pub use artifacts::artifact_sha256;
pub use cached_file::CachedFile;
pub use directory::{create_dirs_durably, sync_directory, sync_names};
pub use error::{StorageError, StoreRefusal};
pub use files::read_files;
pub use hadoop::HadoopSettings;
pub use hdfs::{HdfsSettings, OpenFiles};
pub use location::{ObjectLocation, check};
pub use manifest::{MANIFEST_VERSION, manifest_decode, manifest_encode, manifest_sha256};
pub use rotation::rotate_keys;
pub use s3::S3Settings;
pub use settings::StoreSettings;
pub use store::{SnapshotStore, check_body, checksum, inline_ref, object_ref, retry_if_damaged};

pub use object_store;
