# shellcheck shell=bash
# Crash points, and seeded bugs that the simulators and the fault harness must detect. It builds the feature `inject`.
# seconds: 2800
# covers: common/src/inject common/src/markers.rs jepsen/src/check jepsen/src/mutant* jepsen/zookeeper tests/src/sim

inject="$CARGO_TARGET_DIR/inject"

build_with_inject() {
    mkdir -p "$inject" &&
        cargo build --locked --release -p holdfast -p tests --bin holdfast --bin sim --features holdfast/inject &&
        cp "$holdfast" "$sim" "$inject" &&
        # Puts the binary without the feature back.
        cargo build --locked --release
}

suite() {
    step "seeded bugs: build" build_with_inject || return
    step "seeded bugs: core simulation" "$inject/sim" --core --mutants
    step "seeded bugs: full-stack simulation" "$inject/sim" --mutants
    step "seeded bugs: ZooKeeper's clients in simulation" "$inject/sim" --zookeeper --mutants
    step "seeded bugs: harness" prepare_faults || return
    local binary="$inject/holdfast" stateful=(stateful --runs 1 --backends hashmap --workloads join,aggregates,top-n,sessions,windows)
    step "seeded bugs: faults" faults "$binary" mutants ack-before-fsync stale-read no-dedup collect-by-age source-offset-behind
    step "seeded bugs: stateful queries" faults "$binary" "${stateful[@]}" --seconds 15 --bug state-lost-on-restore
    step "seeded bugs: state and operations" faults "$binary" mutants \
        rollback-keeps-changes stale-local-copy savepoint-of-older update-loses-state rescale-loses-key-group
    step "seeded bugs: ZooKeeper's clients" faults "$binary" mutants \
        zookeeper-repeat-applied zookeeper-write-overtakes-read zookeeper-reply-before-event zookeeper-ping-without-leader
    step "crash points: a sample" faults "$binary" sweep --every 50 --offset 3
    step "crash points: loads, compactions and standbys" faults "$binary" "${stateful[@]}" --seconds 25 --standby --burst 1 \
        --faults kill-loading,kill-compacting,damage-loading,lag-standby
    step "crash points: state and operations" faults "$binary" sweep --actions abort \
        state.rollback.after state.load.between leader.savepoint.metadata leader.import leader.switch
}
