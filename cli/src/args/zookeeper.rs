//! The arguments of the commands for ZooKeeper's clients and data.

use super::ClusterTarget;
use super::ProcessArgs;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// The arguments of `zookeeper`.
#[derive(Debug, Subcommand)]
pub enum ZooKeeperCommand {
    /// Serve the ZooKeeper clients of this machine: keep them connected when a coordinator fails, and end the session of a
    /// client whose process has exited
    Gateway(GatewayArgs),
    /// Copy the data of a running ZooKeeper into the cluster
    Import(ImportArgs),
}

/// The arguments of `zookeeper gateway`.
#[derive(Debug, Args)]
pub struct GatewayArgs {
    /// RPC addresses of the coordinators, not their ZooKeeper ports [default: high-availability.raft.peers]
    #[arg(long, value_name = "[ID@]HOST:PORT[,…]", value_delimiter = ',')]
    pub coordinators: Vec<String>,
    /// Port for the clients, on 127.0.0.1 unless zookeeper.bind-address is set [default: zookeeper.port, otherwise 2181]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Join the cluster that `up` started in this directory, with its settings
    #[arg(long, value_name = "DIR", conflicts_with = "coordinators")]
    pub dir: Option<PathBuf>,
    /// The configuration
    #[command(flatten)]
    pub process: ProcessArgs,
}

const IMPORT_DETAILS: &str = "\
Nodes keep their paths, data, ACLs, versions, zxids, times and sequence counters. Ephemeral nodes and /zookeeper are skipped.
Containers and TTL nodes become persistent nodes, because ZooKeeper's protocol does not distinguish them.

The import never replaces or deletes a node. If Holdfast has one that differs from the source's, nothing is imported.
Run the same command again to finish an interrupted import.";

/// The arguments of `zookeeper import`.
#[derive(Debug, Args)]
#[command(after_help = IMPORT_DETAILS)]
pub struct ImportArgs {
    /// ZooKeeper's connect string. With a chroot, only that subtree is copied
    #[arg(long, value_name = "HOST[:PORT][,…][/CHROOT]")]
    pub from: String,
    /// Copy only this subtree. With a chroot, it is relative to that
    #[arg(long, value_name = "PATH")]
    pub path: Option<String>,
    /// Read the source and compare it with Holdfast's tree, but write nothing
    #[arg(long)]
    pub dry_run: bool,
    /// A file of digest credentials for the source, one user:password per line [default: the text of ZOOKEEPER_IMPORT_DIGEST]
    #[arg(long, value_name = "FILE")]
    pub digest_file: Option<PathBuf>,
    /// A file with user:password for SASL DIGEST-MD5 [default: the text of ZOOKEEPER_IMPORT_SASL]
    #[arg(long, value_name = "FILE")]
    pub sasl_file: Option<PathBuf>,
    /// Connect to the source with TLS; implied by --truststore and --keystore
    #[arg(long)]
    pub tls: bool,
    /// Trusted certificates (PEM, PKCS#12, JKS), password in ZOOKEEPER_IMPORT_TRUSTSTORE_PASSWORD [default: the system's]
    #[arg(long, value_name = "FILE")]
    pub truststore: Option<String>,
    /// Client certificate and key (PEM, PKCS#12, JKS), password in ZOOKEEPER_IMPORT_KEYSTORE_PASSWORD
    #[arg(long, value_name = "FILE")]
    pub keystore: Option<String>,
    /// With TLS: accept a trusted certificate that does not name the source's host
    #[arg(long)]
    pub no_hostname_verification: bool,
    /// The cluster to import into.
    #[command(flatten)]
    pub target: ClusterTarget,
}
