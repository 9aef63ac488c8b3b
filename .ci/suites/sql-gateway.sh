# shellcheck shell=bash
# Flink's JDBC driver and SQL client against the SQL gateway.
# seconds: 120
# covers: coordinator/src/api/sql_gateway sql/src/parse/outline.rs worker/src/agent/nested_results.rs connectors/src/collect.rs
# covers: tests/tests/e2e/sql_gateway tests/java/SqlGatewayUser.java .ci/jars

suite() {
    local dir="$CARGO_TARGET_DIR/sql-gateway"
    step "SQL gateway: Java" install_java &&
        step "SQL gateway: Flink's jars" .ci/jars "$dir" org.apache.flink:flink-sql-jdbc-driver:2.3.0 \
            org.apache.flink:flink-sql-client:2.3.0 &&
        FLINK_SQL_CLASSPATH="$dir/libs/*" step "SQL gateway: Flink's clients" ignored_tests sql_gateway --test e2e
}
