# shellcheck shell=bash disable=SC2154
# Whole clusters in deterministic simulation. Each seed can be replayed, and gives the same trace twice.

# simulate NAME SEEDS REPEATED OPTION... : runs so many seeds, the first REPEATED of them twice.
simulate() {
    step "simulation: $1, determinism" "$sim" --seeds "0..$3" --check-determinism "${@:4}"
    step "simulation: $1" "$sim" --seeds "$3..$2" "${@:4}"
}

# One thread, because another suite runs beside it.
slice() {
    simulate core 60 5 --core --jobs 1
    step "simulation: 1,000 workers" "$sim" --core --workers 1000 --cluster-jobs 100 --seed 1
    step "simulation: full stack, determinism" "$sim" --seeds 1..2 --check-determinism --jobs 1
    step "simulation: ZooKeeper's clients" "$sim" --zookeeper --seed 3
    step "simulation: slow disks and links" "$sim" --slow --seed 1
    step "simulation: a leader without progress" "$sim" --slow --seed "$(in_turn 3 7 11 15 19)"
}

soak() {
    simulate core 5000 50 --core
    step "simulation: 1,000 workers and jobs" "$sim" --core --workers 1000 --seeds 0..2
    simulate "full stack" 500 10
    simulate "ZooKeeper's clients" 40 2 --zookeeper
    simulate "slow disks and links" 100 2 --slow
}
