# shellcheck shell=bash
# Whole clusters in deterministic simulation. Each seed can be replayed, and gives the same trace twice.
# seconds: 1700
# covers: coordinator/src coordinator/machine coordinator/raft worker/src/agent tests/src/sim
# covers: coordinator/tree coordinator/zookeeper jepsen/zookeeper

suite() {
    # Optimised: with the test command's settings a seed takes several times as long.
    step "simulation: build" cargo build --locked --release --workspace --bin sim || return
    step "simulation: core" "$sim" --core --seeds 0..5000
    step "simulation: core, determinism" "$sim" --core --seeds 0..50 --check-determinism
    step "simulation: full stack" "$sim" --seeds 0..500
    step "simulation: full stack, determinism" "$sim" --seeds 0..10 --check-determinism
    step "simulation: ZooKeeper's clients" "$sim" --zookeeper --seeds 0..40
    step "simulation: ZooKeeper's clients, determinism" "$sim" --zookeeper --seeds 0..2 --check-determinism
}
