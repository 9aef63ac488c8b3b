#!/usr/bin/env bash
# A highly available Flink to measure failover against: three ZooKeepers, two JobManagers and two TaskManagers with two
# slots each, on the loopback.
#
#   flink.sh setup        fetches Flink (its jars are in a Python package) and ZooKeeper (a Debian package, as root)
#   flink.sh start        all of it, from nothing; waits until there are slots
#   flink.sh submit FILE  a script with a statement set; prints the job's id
#   flink.sh pid NAME     NAME is zk1, zk2, zk3, jm1, jm2, tm1 or tm2
#   flink.sh revive NAME  starts one again that was killed
#   flink.sh stop
#
# Or one JobManager and one TaskManager, as children of the caller:
#
#   flink.sh setup-one    fetches Flink; REST will be on PORT, RPC on the next one
#   flink.sh setup-kafka  the same with the Kafka connector (from Maven Central)
#   flink.sh run NAME     becomes the jobmanager, the taskmanager or the submitter (Submitter.java)
#
# Or processes that the caller configures:
#
#   flink.sh fetch                   fetches Flink
#   flink.sh java CLASS ARGUMENT...  becomes any program of Flink's, with a small heap
#
# FLINK_VERSION is the Flink to fetch, unless FLINK_JARS names a folder with its jars; that folder is only read.
# WORK is where everything lies, logs in WORK/log; target/peers/flink unless it is set.
# TUNED=1 shortens the timeouts for lost leaders and workers as far as Flink works with; CHECKPOINT is the interval.
# MANAGED is a TaskManager's memory for RocksDB. SETTINGS has lines `key: value` that setup-one prefers to its own.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
version=${FLINK_VERSION:-2.2.1}
connector=5.0.0-2.2
work=$(realpath -m "${WORK:-target/peers/flink}")
jars=${FLINK_JARS:-$work/flink/deps/lib}
debian=/usr/share/java
ensemble=127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183

# Flink's own start scripts open these to reflection.
modules=(--add-exports=java.base/sun.net.util=ALL-UNNAMED --add-exports=java.management/sun.management=ALL-UNNAMED)
for package in lang lang.reflect net io nio text time util util.concurrent util.concurrent.atomic util.concurrent.locks; do
    modules+=("--add-opens=java.base/java.$package=ALL-UNNAMED")
done
modules+=(--add-opens=java.base/sun.nio.ch=ALL-UNNAMED)

# flink_java MEMORY CLASS ARGUMENT...: a program of Flink's, logging to its standard output.
flink_java() {
    local memory=$1
    shift
    exec java "-Xmx$memory" "${modules[@]}" "-Dlog4j.configurationFile=file:$work/log4j.properties" -cp "$jars/*:$work/extra/*" "$@"
}

# in_background NAME COMMAND...
in_background() {
    local name=$1
    shift
    ("$@") >"$work/log/$name.log" 2>"$work/log/$name.err" </dev/null &
    echo $! >"$work/log/$name.pid"
}

install_flink() {
    mkdir -p "$work/flink"
    if [ ! -d "$jars" ]; then
        pip download --quiet --no-deps --no-binary :all: --dest "$work" "apache-flink-libraries==$version"
        tar --extract --gzip --strip-components=1 --directory "$work/flink" --file "$(ls "$work"/apache*flink*.tar.gz)"
    fi
    cat >"$work/log4j.properties" <<-END
	rootLogger.level = INFO
	rootLogger.appenderRef.out.ref = Out
	appender.out.name = Out
	appender.out.type = CONSOLE
	appender.out.layout.type = PatternLayout
	appender.out.layout.pattern = %d{HH:mm:ss,SSS} %-5p %c{1} %m%n
	END
}

setup() {
    install_flink
    if ! compgen -G "$debian/zookeeper-3*.jar" >/dev/null; then
        apt-get update -qq
        apt-get install -qq --yes --no-install-recommends zookeeper
    fi
    mkdir -p "$work/classes"
    javac -cp "$jars/*" -d "$work/classes" "$here/StatementSet.java"
    jar --create --file "$work/statement-set.jar" --main-class StatementSet -C "$work/classes" .
}

setup_kafka() {
    setup_one
    if [ ! -e "$work/extra/flink-sql-connector-kafka-$connector.jar" ]; then
        mvn -q dependency:copy "-Dartifact=org.apache.flink:flink-sql-connector-kafka:$connector" "-DoutputDirectory=$work/extra"
    fi
}

setup_one() {
    install_flink
    mkdir -p "$work/extra" "$work/classes" "$work/conf1"
    if [ "$here/Submitter.java" -nt "$work/extra/submitter.jar" ]; then
        javac -proc:none -cp "$jars/*" -d "$work/classes" "$here/Submitter.java"
        jar --create --file "$work/extra/submitter.jar" -C "$work/classes" .
    fi
    # At INFO, Kafka's client prints its whole configuration for new producers, which would count as Flink's work.
    sed -i 's/= INFO$/= WARN/' "$work/log4j.properties"
    rm -rf "$work/storage"
    mkdir -p "$work/storage/tmp"
    {
        echo "${SETTINGS:-}"
        grep -v '^#\|^high-availability\|^restart-strategy' "$here/flink.yaml"
        cat <<-END
	restart-strategy.type: none
	execution.target: remote
	pekko.ask.timeout: 2 min
	pekko.startup-timeout: 2 min
	pipeline.object-reuse: true
	rest.port: $PORT
	jobmanager.rpc.port: $((PORT + 1))
	io.tmp.dirs: $work/storage/tmp
	execution.checkpointing.interval: ${CHECKPOINT:-1s}
	execution.checkpointing.dir: file://$work/storage/checkpoints
	END
    } | awk -F: '!seen[$1]++' >"$work/conf1/config.yaml"
}

# The configuration of JobManager N; the TaskManagers share the first one's.
configure() {
    mkdir -p "$work/conf$1"
    {
        cat "$here/flink.yaml"
        [ "${TUNED:-0}" = 0 ] || cat "$here/flink-tuned.yaml"
        cat <<-END
	jobmanager.rpc.port: $((6122 + $1))
	rest.port: $((8080 + $1))
	rest.bind-port: $((8080 + $1))
	execution.checkpointing.interval: ${CHECKPOINT:-1s}
	execution.checkpointing.dir: file://$work/storage/checkpoints
	high-availability.storageDir: file://$work/storage/ha
	high-availability.zookeeper.quorum: $ensemble
	END
    } >"$work/conf$1/config.yaml"
}

zookeeper() {
    local home=$work/zk$1 path='' name server
    mkdir -p "$home"
    echo "$1" >"$home/myid"
    {
        printf '%s\n' tickTime=500 initLimit=10 syncLimit=5 "dataDir=$home" "clientPort=$((2180 + $1))" \
            admin.enableServer=false 4lw.commands.whitelist=srvr
        for server in 1 2 3; do echo "server.$server=127.0.0.1:$((2887 + server)):$((3887 + server))"; done
    } >"$home/zoo.cfg"
    for name in zookeeper-3 zookeeper-jute-3 slf4j-api slf4j-simple netty-all snappy-java metrics-core commons-cli \
        commons-io commons-lang3; do
        path+=$(compgen -G "$debian/$name*.jar" | head -n 1):
    done
    exec java -Xmx256m -cp "$path" org.apache.zookeeper.server.quorum.QuorumPeerMain "$home/zoo.cfg"
}

jobmanager() {
    flink_java 700m org.apache.flink.runtime.entrypoint.StandaloneSessionClusterEntrypoint \
        --configDir "$work/conf$1" --host localhost
}

taskmanager() {
    # What Flink's start script works out from the sizes in the configuration.
    flink_java 2g -XX:MaxDirectMemorySize=1g org.apache.flink.runtime.taskexecutor.TaskManagerRunner \
        --configDir "$work/conf1" \
        -D taskmanager.cpu.cores=2 \
        -D taskmanager.memory.task.heap.size=1500m -D taskmanager.memory.task.off-heap.size=0 \
        -D taskmanager.memory.framework.heap.size=128m -D taskmanager.memory.framework.off-heap.size=128m \
        -D "taskmanager.memory.managed.size=${MANAGED:-256m}" \
        -D taskmanager.memory.network.min=128m -D taskmanager.memory.network.max=128m \
        -D taskmanager.memory.jvm-metaspace.size=256m \
        -D taskmanager.memory.jvm-overhead.min=192m -D taskmanager.memory.jvm-overhead.max=192m
}

revive() {
    local number=${1#??}
    case $1 in
    zk[123]) in_background "$1" zookeeper "$number" ;;
    jm[12]) in_background "$1" jobmanager "$number" ;;
    tm[12]) in_background "$1" taskmanager "$number" ;;
    *) echo "there is no '$1'" >&2 && return 2 ;;
    esac
}

run() {
    case $1 in
    jobmanager) jobmanager 1 >&2 ;;
    # The collector for throughput, with all of its heap from the start.
    taskmanager) JDK_JAVA_OPTIONS="-Xms2g -XX:+UseParallelGC" taskmanager >&2 ;;
    submitter) flink_java 512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC Submitter "$work/conf1" ;;
    *) echo "there is no '$1'" >&2 && return 2 ;;
    esac
}

start() {
    local name tries
    mkdir -p "$work/log" "$work/storage"
    configure 1
    configure 2
    for name in zk1 zk2 zk3; do revive $name; done
    sleep 5
    revive jm1
    # So that it is the first one that leads.
    sleep 3
    for name in jm2 tm1 tm2; do revive $name; done
    for ((tries = 0; tries < 120; tries++)); do
        if curl --silent --fail 127.0.0.1:8081/overview | grep -q '"slots-available":4'; then
            return
        fi
        sleep 0.5
    done
    echo "Flink has no slots after a minute; its logs are in $work/log" >&2
    return 1
}

stop() {
    local file
    for file in "$work"/log/*.pid; do
        [ -e "$file" ] || continue
        kill -KILL "$(cat "$file")" 2>/dev/null || true
        rm "$file"
    done
}

submit() {
    (FLINK_CONF_DIR="$work/conf1" flink_java 512m org.apache.flink.client.cli.CliFrontend run --detached \
        -m 127.0.0.1:8081 -c StatementSet "$work/statement-set.jar" "$(realpath "$1")") >"$work/log/submit.log" 2>&1
    sed -n 's/.*JobID \([0-9a-f]*\).*/\1/p' "$work/log/submit.log"
}

case ${1:-} in
setup | start | stop) "$1" ;;
fetch) install_flink ;;
java) flink_java 512m "${@:2}" ;;
setup-one) setup_one ;;
setup-kafka) setup_kafka ;;
submit | revive | run) "$1" "$2" ;;
pid) cat "$work/log/$2.pid" ;;
*)
    sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "$0" >&2
    exit 2
    ;;
esac
