# shellcheck shell=bash disable=SC2154
# Real processes under real faults, with the state backend `hashmap`.
. .ci/faults.sh

# The loss of coordinators alone must restart no task.
of_coordinators=kill-leader,kill-next-leader,kill-double,term-leader,pause-leader,transfer-leader
of_raft_logs=torn-write,torn-write-all,failed-sync-restart,disk-revert,disk-revert-leader
of_zookeeper=kill-leader,pause-leader,partition-leader,partition-control,transfer-leader

prepare() {
    step "faults: tools" prepare_faults && step "faults: servers" prepare_fault_servers
}

# interrupted_joins OPTION...
interrupted_joins() {
    if [ "$(id -u)" = 0 ]; then
        step "faults: machines that join" faults joins "$@"
    else
        skip "faults: machines that join" "it needs root"
    fi
}

slice() {
    step "faults: keys, jobs and rows" faults run --seed 100 --seconds 20
    step "faults: bank, files and attempts" faults run --seed 200 --seconds 15 --workloads bank,files,attempts
    step "faults: coordinators only, without root" faults run --seed 500 --seconds 10 --loopback --workloads register,eos \
        --faults "$of_coordinators"
    step "faults: ZooKeeper's clients" faults run --seed 600 --seconds 10 --workloads zookeeper --faults "$of_zookeeper"
    # Side by side, since both mostly wait. Each of the two seeds draws one of the faults.
    step "faults: broken resources" faults resources --seed 5 --runs 2 --clusters 2 --steps 1 --kill-percent 0 \
        --faults leader-snapshot-storage-fail,worker-output-hang
    interrupted_joins --seed "$(in_turn 1 2 3 4)"
    case $(in_turn first second) in
    first)
        step "faults: control" faults run --seed 1 --seconds 5 --faults none --workloads register,jobs,eos,catalogue,control
        if ((turn / 2 % 2)); then
            step "faults: joins with hot standbys" promoted_joins hashmap
        else
            step "faults: ordered queries" stateful hashmap "$ordered_queries" --seconds 20
        fi
        step "faults: Kafka" faults kafka --seed 3 --brokers 1 --seconds 25
        ;;
    second)
        step "faults: Raft logs" faults run --seed 800 --seconds 10 --workloads register --faults "$of_raft_logs"
        step "faults: a wide job" faults run --seed 700 --seconds 10 --workloads eos --parallelism 16
        step "faults: a faulty leader and a faulty worker" faults slow --workloads register,catalogue --delays 0 --episodes 1 \
            --storm-seconds 0 --faults "$( ((turn / 2 % 2)) && echo mtu-leader || echo fsync-slow-leader),storage-refuse-worker"
        step "faults: Debezium" stateful hashmap debezium --seconds 20
        ;;
    esac
}

soak() {
    local seed=$((turn * 100)) workloads
    step "faults: control" faults run --seed "$seed" --faults none --workloads register,jobs,eos,catalogue,attempts,control
    for workloads in register,jobs,eos,catalogue register,bank,catalogue,attempts register,jobs,files,zookeeper; do
        step "faults: $workloads" faults run --seed "$((seed += 10))" --runs 4 --workloads "$workloads"
    done
    step "faults: wide jobs" faults run --seed "$seed" --runs 4 --workloads eos,bank,files --parallelism 16
    # A run counts only if each job restores a checkpoint, and the kill of one worker can miss a packed job.
    step "faults: autoscaled jobs" faults run --seed "$seed" --runs 3 --seconds 30 --workloads aggregates,windows \
        --faults kill-workers,kill-leader,pause-worker,partition-leader
    step "faults: without root" faults run --seed "$seed" --loopback
    step "faults: coordinators only" faults run --seed "$seed" --workloads register,jobs,eos,files \
        --faults "$of_coordinators,kill-follower,kill-majority,pause-follower,freeze-leader"
    step "faults: Raft logs" faults run --seed "$seed" --runs 10 --workloads register,eos --faults "$of_raft_logs,partition-leader"
    step "faults: corrupt checkpoints" faults run --seed 302 --seconds 25 --faults flip-checkpoint --workloads eos,catalogue
    step "faults: ZooKeeper's clients" faults run --seed "$seed" --workloads zookeeper --faults "$of_zookeeper"
    interrupted_joins --seed "$seed" --runs 20
    step "faults: slow members" faults slow --seed "$seed" --runs 4
    step "faults: 500 broken resources" faults resources --seed "$seed" --runs 40 --until-faults 500 --clusters 4 --profile relaxed
    step "faults: Kafka" faults kafka --seed "$seed" --seconds 150 --burst 9
    step "faults: Kafka with operations" faults kafka --seed "$seed" --brokers 1 --seconds 60 --operations
    soak_stateful hashmap
}
