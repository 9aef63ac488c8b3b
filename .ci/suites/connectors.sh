# shellcheck shell=bash
# Holdfast with the real systems around it: Kafka, PostgreSQL, MariaDB, MySQL, Redis, OpenSearch, S3, Iceberg's catalogs,
# Prometheus and Flink's SQL clients. Their own clients judge. They are one suite so that the tests share the servers.
alone=true
. .ci/faults.sh
export RUST_TEST_THREADS=3
export HOLDFAST_KAFKA_LIBS="$tools/kafka/libs" HOLDFAST_PYTHON="$tools/kafka/python/bin/python"
export HOLDFAST_S3_SERVER="$tools/moto/bin/moto_server" ICEBERG_LIBS="$tools/iceberg/libs"
export HIVE_LIBS="$tools/hive/libs"
export AWS_JUDGE_PYTHON="$tools/aws-signers/bin/python"
export FLINK_SQL_CLASSPATH="$tools/sql-gateway/libs/*"
export FLINK_JARS="$tools/zookeeper/flink/deps/lib" FLINK_KAFKA_JARS="$tools/flink-kafka/libs"
# These run as another user, who may not be able to read $tools.
export HOLDFAST_MYSQL=/tmp/holdfast-mysql PG18_PREFIX=/tmp/holdfast-pg18 OPENSEARCH_PREFIX=/tmp/holdfast-ci-opensearch

# The REST catalog of Iceberg's tests was last published with 1.11.
iceberg_jars=(
    org.apache.iceberg:iceberg-{open-api:1.11.0:test-fixtures,core:1.12.0,core:1.12.0:tests}
    org.apache.iceberg:iceberg-{data,parquet,aws,aws-bundle}:1.12.0
    org.apache.hadoop:hadoop-client-{api,runtime}:3.5.0
    org.eclipse.jetty.ee10:jetty-ee10-servlet:12.1.16 org.eclipse.jetty.compression:jetty-compression-{server,gzip}:12.1.16
    org.xerial:sqlite-jdbc:3.55.0.0 org.slf4j:slf4j-nop:2.0.20
    org.postgresql:postgresql:42.7.15 com.mysql:mysql-connector-j:26.10.0
)
# The metastore, and Java's Hive catalog. They run with Hadoop and Iceberg from the jars above. That catalog names keys
# of HiveConf that Hive 4 has renamed.
hive_jars=(
    org.apache.hive:hive-{standalone-metastore-server:4.2.1,common:3.1.3,serde:3.1.3} org.apache.iceberg:iceberg-hive-metastore:1.12.0
    org.apache.hadoop:hadoop-client-minicluster:3.5.0 -jdk.tools -org.apache.{hadoop,iceberg,tez,orc,parquet,arrow,avro}
)

prepare() {
    install_conda "$OPENSEARCH_PREFIX" opensearch=3.5.0 openjdk=25 &&
        install_conda "$HOLDFAST_MYSQL" mysql-server=9.6 mysql-client=9.6 &&
        install_conda "$PG18_PREFIX" postgresql=18 &&
        install_packages postgresql pgbouncer mariadb-server openssl redis-server prometheus &&
        install_kafka && install_kdc &&
        install_python "$tools/kafka/python" 'confluent-kafka[avro,schemaregistry]==2.*' &&
        install_python "$tools/moto" 'moto[server]==5.*' &&
        install_python "$tools/aws-signers" 'botocore==1.45.*' 'aws-msk-iam-sasl-signer-python==1.0.*' &&
        .ci/jars "$tools/iceberg" "${iceberg_jars[@]}" && .ci/jars "$tools/hive" "${hive_jars[@]}" &&
        install_python "$tools/zookeeper/python" pip && PATH="$tools/zookeeper/python/bin:$PATH" .ci/flink "$tools/zookeeper" &&
        .ci/jars "$tools/flink-kafka" org.apache.flink:flink-sql-connector-kafka:5.1.0-2.3 &&
        .ci/jars "$tools/sql-gateway" org.apache.flink:flink-sql-{jdbc-driver,client}:2.3.0
}

# on_servers TURNS : the tests of Kafka's client and connector, and a share of the end-to-end tests. The broker ends with the suite.
on_servers() {
    coproc kafka { "$bin/test-kafka"; }
    read -r HOLDFAST_KAFKA KAFKA_STORES <&"${kafka[0]}" || return
    export HOLDFAST_KAFKA KAFKA_STORES
    step "connectors: Kafka's client" run_tests broker --ignored
    step "connectors: Kafka's transactions" run_tests holdfast_kafka --ignored tests::broker
    step "connectors: end to end" e2e_in_turns "$1" cdc_readers deploy_checks:: iceberg jdbc kafka opensearch:: prometheus:: \
        redis:: s3_ sql_gateway::
}

# administer OPTION... : the fault harness's administrator on all four servers, two at a time.
administer() {
    results="$results/administer-1" faults administer --servers postgres,iceberg "$@" &
    local first=$! code=0
    results="$results/administer-2" faults administer --servers mysql,mariadb "$@" || code=$?
    wait "$first" && return "$code"
}

slice() {
    step "connectors: AWS's signatures" run_tests holdfast_aws --ignored
    case $(in_turn administrator sinks) in
    # The seed has a restored backup, a purged binlog, a failover and a renamed table.
    administrator) step "connectors: an administrator" administer --seed 2295 --operations 20 ;;
    # The seed's first round kills all workers, so every job restarts.
    sinks) step "connectors: random queries into sinks" faults sinks --seed 27 --seconds 20 ;;
    esac
    # Alone, because its snapshot advances only while the reader keeps up with the database's writes.
    step "connectors: a CDC job" e2e_in_turns 3 cdc_copy_equals
    on_servers 3
}

soak() {
    step "connectors: an administrator" administer --seed "$turn" --operations 500
    step "connectors: random queries into sinks" faults sinks --seed "${turn}0" --runs 10 --seconds 120 --until-faults 500
    RUST_TEST_THREADS=1 step "connectors: CDC jobs" ignored_e2e cdc_copy_equals
    step "connectors: a takeover from Flink" ignored_e2e takeover::
    on_servers 1
}
