# shellcheck shell=bash
# The feature `iceberg`: tables in Iceberg's own REST catalog, in JDBC catalogs, on S3 and in a folder, judged by Iceberg's Java library.
# A first run compiles the crate `iceberg` with its own Arrow, and our crates from the connectors up once more.
# seconds: 1800
# covers: connectors/src/iceberg sql/src/catalog/external.rs tests/tests/e2e/iceberg.rs tests/tests/e2e/iceberg_evolution.rs tests/tests/e2e/IcebergPeer.java
# covers: connectors/sql-client/src/catalog.rs tests/tests/e2e/iceberg_sql_catalog.rs

iceberg_jars=(
    org.apache.iceberg:iceberg-{open-api:1.10.1:test-fixtures,core:1.10.1,core:1.10.1:tests}
    org.apache.iceberg:iceberg-{data,parquet,aws,aws-bundle}:1.10.1
    org.apache.hadoop:hadoop-client-{api,runtime}:3.4.1
    org.eclipse.jetty:jetty-servlet:11.0.26 org.xerial:sqlite-jdbc:3.50.3.0 org.slf4j:slf4j-nop:2.0.17
    org.postgresql:postgresql:42.7.8 com.mysql:mysql-connector-j:9.4.0
)

# build_with_iceberg FILE : the other suites use the binary without the feature, so that one is put back.
build_with_iceberg() {
    cargo build --locked --release --features iceberg && cp "$holdfast" "$1" && cargo build --locked --release
}

suite() {
    local dir="$CARGO_TARGET_DIR/iceberg"
    local -x HOLDFAST_S3_SERVER="$CARGO_TARGET_DIR/moto/bin/moto_server" ICEBERG_LIBS="$dir/libs"
    local -x HOLDFAST_BIN="$dir/holdfast"
    [ -x "$HOLDFAST_S3_SERVER" ] || step "Iceberg: S3" install_python "$CARGO_TARGET_DIR/moto" 'moto[server]==5.*' || return
    step "Iceberg: Java" install_java &&
        step "Iceberg: databases" install_packages postgresql mariadb-server &&
        step "Iceberg: jars" .ci/jars "$dir" "${iceberg_jars[@]}" &&
        step "Iceberg: build" build_with_iceberg "$HOLDFAST_BIN" || return
    step "Iceberg: commits" named_tests cargo test --locked --release --config .cargo/assertions.toml \
        -p holdfast-connectors -p holdfast --features iceberg --lib iceberg
    step "Iceberg: tables" ignored_tests iceberg_ --test e2e
}
