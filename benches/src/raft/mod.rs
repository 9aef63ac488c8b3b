//! Raft commits beside etcd, with the same client library, disk and values.

pub mod etcd;
pub mod load;
mod session;
mod write_stream;

use crate::rounds::{Bench, HOLDFAST, Readings, positive};
use anyhow::{Context, Result};
use session::{Leader, Session, connect};
use std::time::Duration;
use test_kit::cluster::{Cluster, Options};
use tokio::runtime::{Builder, Runtime};

const WARM_UP: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Args {
    /// Length of a turn
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Clients at once
    #[arg(long, value_delimiter = ',', default_value = "1,256", value_parser = positive())]
    clients: Vec<usize>,
    /// Holdfast's log store
    #[arg(long, default_value = "raft-log")]
    log_store: String,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let holdfast = Coordinators::start(bench, &args.log_store)?;
    let etcd = etcd::start(bench)?;
    let time = Duration::from_secs(args.seconds);
    let systems = [HOLDFAST, "Holdfast, streaming", "etcd"];
    for &clients in &args.clients {
        let case = format!("{clients} {}", if clients == 1 { "client" } else { "clients" });
        bench.in_turns(&case, &systems, |at| match systems[at] {
            "etcd" => {
                let leader = &etcd.addresses[etcd.leader()?];
                let channel = holdfast.runtime.block_on(connect(leader))?;
                let load = load::run(vec![channel; clients], WARM_UP, time);
                Ok(holdfast.runtime.block_on(load)?.readings())
            }
            system => holdfast.load(clients, system != HOLDFAST, time),
        })?;
    }
    Ok(())
}

/// Three coordinators without workers, and the runtime of the clients.
struct Coordinators {
    cluster: Cluster,
    runtime: Runtime,
}

impl Coordinators {
    fn start(bench: &Bench, log_store: &str) -> Result<Self> {
        let options = Options {
            workers: 0,
            ..Options::default().set("high-availability.raft.log-store", log_store)
        };
        Ok(Self {
            cluster: Cluster::start_in(&bench.directory("holdfast")?, "bench", options)?,
            runtime: Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()?,
        })
    }

    fn load(&self, clients: usize, is_streaming: bool, time: Duration) -> Result<Readings> {
        let term = || self.cluster.view()?["term"].as_f64().context("no term");
        let term_before = term()?;
        let address = self.cluster.leader()?.rpc.context("no RPC address")?;
        let addresses = self.cluster.coordinators()?.into_iter().filter_map(|one| one.rpc);
        let measured = self.runtime.block_on(async {
            let leader = Leader::connect(&address, addresses.collect()).await?;
            let mut writers = Vec::new();
            for _ in 0..clients {
                writers.push(Session::open(&leader, is_streaming).await?);
            }
            load::run(writers, WARM_UP, time).await
        })?;
        Ok([measured.readings(), vec![("Elections", term()? - term_before)]].concat())
    }
}
