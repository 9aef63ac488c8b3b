# shellcheck shell=bash disable=SC2154
# Seeded bugs that the simulators and the fault harness must catch, and crash points.
. .ci/faults.sh

prepare() {
    step "seeded bugs: tools" prepare_faults
}

simulators() {
    step "seeded bugs: core simulation" "$sim" --jobs 1 --core --mutants
    step "seeded bugs: full-stack simulation" "$sim" --jobs 1 --mutants
    step "seeded bugs: ZooKeeper's clients in simulation" "$sim" --jobs 1 --zookeeper --mutants
    step "seeded bugs: lasting slowness in simulation" "$sim" --jobs 1 --slow --mutants
}

# The cases in turn need no luck with the timing of a fault.
slice() {
    simulators
    step "seeded bugs: fault harness" faults mutants --no-control \
        "$(in_turn no-dedup ack-before-fsync stale-read zookeeper-write-overtakes-read)" \
        "$(in_turn source-offset-behind update-loses-state rescale-loses-key-group no-blocklist)"
    step "crash points" faults sweep --actions abort \
        "$(in_turn raft.append.flushed leader.completed leader.switch)" \
        "$(in_turn worker.upload.after worker.prepare.after state.delta)"
}

soak() {
    simulators
    step "seeded bugs: fault harness" faults mutants
    local workloads action
    for workloads in "$queries" "$ordered_queries"; do
        step "seeded bugs: $workloads" stateful hashmap "$workloads" --seconds 15 --bug state-lost-on-restore
        step "crash points: $workloads" stateful hashmap "$workloads" --seconds 25 --standby --burst 1 \
            --faults kill-loading,kill-compacting,damage-loading,lag-standby
    done
    for action in abort power delay error; do
        step "crash points: $action" faults sweep --actions "$action"
    done
}
