# shellcheck shell=bash
# Real processes under real faults: as root in network namespaces, otherwise what loopback allows.
# seconds: 850
# covers: coordinator/src coordinator/machine coordinator/raft worker/src storage/src runtime/src connectors/src/filesystem jepsen
# covers: coordinator/tree coordinator/zookeeper

suite() {
    step "faults: harness" prepare_faults || return
    step "faults: control" faults "$holdfast" run --seed 1 --seconds 10 --faults none --workloads register,jobs,eos,catalogue,control
    step "faults: runs" faults "$holdfast" run --seed 100 --runs 4 --seconds 20
    step "faults: without root" faults "$holdfast" run --seed 400 --seconds 15 --loopback
    step "faults: bank" faults "$holdfast" run --seed 200 --seconds 20 --workloads bank,files
    # The loss of coordinators alone must restart no task.
    step "faults: coordinators only" faults "$holdfast" run --seed 500 --seconds 15 --workloads register,eos,files \
        --faults kill-leader,kill-next-leader,kill-double,term-leader,pause-leader,transfer-leader
    step "faults: corrupt checkpoints" faults "$holdfast" run --seed 302 --seconds 25 --faults flip-checkpoint --workloads eos,catalogue
    step "faults: ZooKeeper's clients" faults "$holdfast" run --seed 600 --seconds 15 --workloads zookeeper \
        --faults kill-leader,pause-leader,partition-leader,partition-control,transfer-leader
    local stateful=(stateful --runs 1 --backends hashmap --workloads join,aggregates,top-n,sessions,windows)
    step "faults: stateful queries" faults "$holdfast" "${stateful[@]}" --seconds 30
    step "faults: savepoints, restores, updates and rescales" faults "$holdfast" "${stateful[@]}" --seconds 30 --operations
}
