# shellcheck shell=bash
# ZooKeeper's protocol with real peers: replies beside a ZooKeeper's, an import from one, and Flink and Kafka under faults.
# seconds: 900
# covers: coordinator/tree coordinator/zookeeper proto/proto/zookeeper.proto cli/src/zookeeper coordinator/src/api/zookeeper
# covers: tests/tests/e2e/zookeeper* tests/src/zookeeper tests/src/flink tests/src/daemon.rs tests/java
# covers: benches/peers/flink.sh .ci/jars

# fetch_flink DIR : Flink's jars, in DIR/flink/deps/lib. Maven Central has no distribution of Flink, but PyPI has.
fetch_flink() {
    install_python "$1/python" pip &&
        PATH="$1/python/bin:$PATH" WORK="$1" FLINK_VERSION=2.3.0 benches/peers/flink.sh fetch
}

suite() {
    local dir="$CARGO_TARGET_DIR/zookeeper"
    step "ZooKeeper: Java" install_java &&
        step "ZooKeeper: Debian's server" install_packages zookeeper || return
    step "ZooKeeper: import" ignored_tests zookeeper_import --test e2e

    # ZooKeeper's server needs these libraries, but leaves them to its distribution.
    step "ZooKeeper: 3.9" .ci/jars "$dir/3.9" org.apache.zookeeper:zookeeper:3.9.5 org.slf4j:slf4j-simple:2.0.13 \
        io.dropwizard.metrics:metrics-core:4.1.12.1 org.xerial.snappy:snappy-java:1.1.10.5 &&
        ZOOKEEPER_CLASSPATH="$dir/3.9/libs/*" step "ZooKeeper: the same replies" ignored_tests zookeeper_differential --test e2e

    step "ZooKeeper: Kafka's jars" .ci/jars "$dir/kafka" org.apache.kafka:kafka_2.13:3.9.1 org.slf4j:slf4j-simple:1.7.36 &&
        KAFKA_CLASSPATH="$dir/kafka/libs/*" step "ZooKeeper: Kafka" ignored_tests zookeeper_brokers --test e2e

    # The output has the seconds that each failover took.
    step "ZooKeeper: Flink's jars" fetch_flink "$dir" &&
        FLINK_JARS="$dir/flink/deps/lib" step "ZooKeeper: Flink" \
            named_tests $TEST_COMMAND --locked --test e2e -- --ignored --nocapture --test-threads 1 zookeeper_flink
}
