# shellcheck shell=bash
# The benchmark program works, at the smallest sizes. Only the full soak of age judges its figures.
export FLINK_JARS="$tools/zookeeper/flink/deps/lib" HOLDFAST_KAFKA_LIBS="$tools/kafka/libs"

# measure BENCHMARK OPTION...
measure() {
    step "bench: $1" "$bench" "$@" --binary "$holdfast" --rounds 1 --work "$results/work" --store "$results/docs/data/$1.json"
}

# A run that was just stored reaches a page.
report() {
    echo '<!-- bench table nexmark; ratio; measure=CPU time of the larger job, s --><!-- /bench -->' >"$results/README.md"
    ! "$bench" report --root "$results" --check && "$bench" report --root "$results" &&
        grep -E '^\| q17( \| [0-9,.]+){3} \|$' "$results/README.md"
}

# Flink's own Python workers need all of PyFlink, in the version of its jars. Its wheels end with Python 3.12.
install_complete_pyflink() {
    install_conda "$tools/pyflink-complete" python=3.12 pip &&
        "$tools/pyflink-complete/bin/pip" install -q --prefer-binary apache-flink==2.3.0
}

install_peers() {
    install_java && install_kafka && install_packages iproute2 zookeeper etcd-server postgresql mariadb-server &&
        install_runners && install_complete_pyflink &&
        install_python "$results/python" pip && PATH="$results/python/bin:$PATH" .ci/flink "$tools/zookeeper"
}

install_native_peers() {
    install_python "$tools/duckdb" duckdb &&
        cargo build --locked --profile dist --manifest-path benches/peers/dbsp/Cargo.toml --target-dir "$tools/dbsp"
}

slice() {
    mkdir -p "$results/docs/data"
    measure nexmark --baseline "$holdfast" --events 5000 --only q0,q17 && step "bench: report" report
    measure slices --baseline "$holdfast" --events 2000 --slices 3 --only "$(in_turn q9 q16 join-retract top-n-ttl)" \
        --backend "$(in_turn hashmap rocksdb hashmap)"
    measure expressions --baseline "$holdfast" --rows 1000 --only five-json-values,floor-to-hour
    measure commands
    measure slow-failover --alone --syncs-ms 50 --round-trips-ms --lead-seconds 1
    case $(in_turn kill hot busy) in
    kill) measure recovery-under-load --sizes-mb 3 --rows-per-second 1000 --failures kill --standbys none ;;
    hot) measure recovery-under-load --sizes-mb 3 --rows-per-second 1000 --failures kill --standbys hot ;;
    busy) measure failover --cases busy --systems holdfast --state-mb 3 --rows-per-second 1000 ;;
    esac
    measure large-key --rows 1000 --backends rocksdb --only join,top-n
    measure rocksdb --alone --state-mb 10 --budget-mb 4 --only over --keys uniform
    measure scale --only first-checkpoint,alignment,many-jobs --seconds 1 --jobs 4
    measure soak --workers 2 --checkpoints 50
}

soak() {
    slice
    measure soak
    measure old-tables --only files,restart --files 10000 --partitions 100
    measure slices --baseline "$holdfast" --events 50000 --slices 3
    if step "bench: dbsp and DuckDB" install_native_peers; then
        measure slices --dbsp "$tools/dbsp/dist/nexmark-dbsp" --events 5000 --slices 3
        measure expressions --duckdb "$tools/duckdb/bin/python" --rows 10000
    fi
    step "bench: peers" install_peers || return
    measure nexmark --events 5000
    measure nexmark --events 5000 --parallelism 16 --workers 4 --only q3,q5
    UDF_PYTHON="$tools/pyflink-complete/bin/python" measure functions --events 5000
    measure views --entries 10000
    measure scale --seconds 2 --jobs 20
    measure job-lists --jobs 10 --baseline "$holdfast"
    measure kafka --rows 10000 --warm-up 0 --seconds 1 --slow-seconds 2 --steady-rows-per-second 5000
    measure cdc --rows 20000
    measure rocksdb --state-mb 100
    measure jdbc-sink --rows 20000
    measure back-pressure
    measure tls --rows 100000
    measure remote-files --rows 100000
    measure failover --systems holdfast,holdfast-hot-standby,flink-tuned --state-mb 10 --rows-per-second 1000
    if [ "$(id -u)" = 0 ]; then
        measure slow-failover --baseline "$holdfast" --syncs-ms 150 --round-trips-ms 100 --lead-seconds 2
        measure recovery-under-load --sizes-mb 6 --rows-per-second 1000
    else
        skip "bench: slow-failover and rollbacks" "they need root"
    fi
    measure recovery --sizes-mb 1
    measure recovery-under-load --sizes-mb 6 --rows-per-second 1000 --failures kill,term --standbys warm,hot --storage-delay-ms 20
    measure recovery-under-load --sizes-mb 3 --rows-per-second 1000 --failures kill --standbys none --backend rocksdb \
        --only join,top-n,over,distinct,tumble
    measure rescale --sizes-mb 1
    measure checkpoints --state-mb 1
    measure large-key --rows 10000
    measure raft --seconds 1 --clients 2
    measure needless-moves --seconds 5 --hogs 1
    measure idle --seconds 1 --baseline "$holdfast"
    measure zookeeper --seconds 1
    measure flink-ha --quorums gateway
}
