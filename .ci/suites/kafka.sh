# shellcheck shell=bash
# Kafka tables on a real broker, checked with Kafka's own clients; then transactions under faults.
# seconds: 700
# covers: connectors/kafka-client connectors/src/kafka formats/src/avro formats/src/cdc runtime/src/tls
# covers: tests/tests/e2e/kafka* tests/src/kafka.* jepsen/src/kafka .ci/kafka .ci/jars

suite() {
    local dir="$CARGO_TARGET_DIR/kafka" port=29092
    step "Kafka: Java" install_java &&
        step "Kafka: databases" install_packages postgresql openssl &&
        step "Kafka: clients" install_python "$dir/python" 'confluent-kafka[avro,schemaregistry]==2.*' &&
        step "Kafka: broker" .ci/kafka install "$dir" &&
        step "Kafka: start" .ci/kafka start "$dir" "$port" || return
    local -x HOLDFAST_KAFKA="127.0.0.1:$port" HOLDFAST_KAFKA_LIBS="$dir/libs" HOLDFAST_PYTHON="$dir/python/bin/python"
    step "Kafka: client" named_tests $TEST_COMMAND --locked --test broker -- --ignored
    step "Kafka: tables" ignored_tests kafka --lib --test e2e
    .ci/kafka stop "$dir"

    # The harness starts brokers of its own.
    step "Kafka: harness" prepare_faults || return
    step "Kafka: faults" faults "$holdfast" kafka --seed 3 --seconds 60
    step "Kafka: operations under faults" faults "$holdfast" kafka --seed 4 --brokers 1 --seconds 30 --operations
    local debezium=(stateful --runs 1 --backends hashmap --workloads debezium)
    step "Kafka: Debezium to PostgreSQL under faults" faults "$holdfast" "${debezium[@]}" --seconds 40
    step "Kafka: the same with operations" faults "$holdfast" "${debezium[@]}" --seconds 30 --operations
}
