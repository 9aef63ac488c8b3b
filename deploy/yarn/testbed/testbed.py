"""A real YARN on one machine: a ResourceManager and NodeManagers as processes, each with a loopback address of its own.

Hadoop's jars come from Maven Central. A directory stands in for HDFS, unless the YARN is given a secured one. Nothing
listens or asks beyond loopback.
"""

import collections
import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
from pathlib import Path
from xml.etree import ElementTree
from xml.sax.saxutils import escape

# A node is lost after so long. YARN's default is ten minutes.
NODE_EXPIRY_S = 20
SERVERS = "org.apache.hadoop.yarn.server"

Container = collections.namedtuple("Container", "id role host pid")


def fetch(libs, version):
    """Hadoop's jars; a second call finds them there."""
    pom, fetched = Path(__file__).with_name("pom.xml"), libs / "pom.xml"
    if not fetched.exists() or fetched.read_text() != pom.read_text():
        shutil.rmtree(libs, ignore_errors=True)
        goal = ["dependency:copy-dependencies", "-DincludeScope=runtime", f"-DoutputDirectory={libs}"]
        subprocess.run(["mvn", "-B", "-q", "-f", pom, f"-Dhadoop.version={version}", *goal], check=True)
        shutil.copy(pom, fetched)


def write_xml(path, settings):
    lines = (f"<property><name>{key}</name><value>{escape(str(value))}</value></property>\n" for key, value in settings.items())
    path.write_text(f"<configuration>\n{''.join(lines)}</configuration>\n")


def read_xml(path):
    return {entry.findtext("name"): entry.findtext("value") for entry in ElementTree.parse(path).getroot()}


class Yarn:
    def __init__(self, work, libs, nodes, hdfs=None):
        network = f"127.{random.randrange(64, 255)}.{random.randrange(255)}"
        self.work, self.libs, self.hdfs = work, libs, hdfs
        self.manager = f"{network}.1"
        self.nodes = [f"{network}.{11 + n}" for n in range(nodes)]
        self.servers = {}
        (work / "hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("HOLDFAST_", "HADOOP_"))}
        self.environment.update(
            JAVA_HOME=os.environ.get("JAVA_HOME") or str(Path(shutil.which("java")).resolve().parents[1]),
            JAVA_TOOL_OPTIONS=f"-Djdk.net.hosts.file={work}/hosts -XX:-UsePerfData",
            HADOOP_CONF_DIR=str(work / self.manager / "conf"),
            HADOOP_CLASSPATH=f"{libs}/*",
            XDG_CONFIG_HOME=str(work / "config"),
        )
        for host in self.manager, *self.nodes:
            self.configure(host)

    def configure(self, host):
        home = self.work / host
        conf = home / "conf"
        conf.mkdir(parents=True)
        (conf / "log4j.properties").write_text(
            "log4j.rootLogger=INFO, out\nlog4j.appender.out=org.apache.log4j.ConsoleAppender\n"
            "log4j.appender.out.layout=org.apache.log4j.PatternLayout\n"
            "log4j.appender.out.layout.ConversionPattern=%d{ABSOLUTE} %p %c{1}: %m%n\n"
        )
        core = {"fs.defaultFS": "file:///", "hadoop.tmp.dir": home / "tmp"}
        queues = {"root.queues": "default,streams", "root.default.capacity": 10, "root.streams.capacity": 90}
        queues["maximum-am-resource-percent"] = 1
        write_xml(conf / "capacity-scheduler.xml", {f"yarn.scheduler.capacity.{key}": value for key, value in queues.items()})
        settings = {
            "application.classpath": f"{conf},{self.libs}/*",
            "nm.liveness-monitor.expiry-interval-ms": NODE_EXPIRY_S * 1000,
            "scheduler.minimum-allocation-mb": 128,
            "resourcemanager.hostname": self.manager,
            "resourcemanager.connect.retry-interval.ms": 1000,
            "resourcemanager.nodemanagers.heartbeat-interval-ms": 300,
            "resourcemanager.recovery.enabled": "true",
            "resourcemanager.store.class": f"{SERVERS}.resourcemanager.recovery.FileSystemRMStateStore",
            "resourcemanager.fs.state-store.uri": f"file://{home}/state",
            "resourcemanager.work-preserving-recovery.scheduling-wait-ms": 3000,
            "nodemanager.hostname": host,
            "nodemanager.address": f"{host}:8041",
            "nodemanager.local-dirs": home / "local",
            "nodemanager.log-dirs": home / "logs",
            "nodemanager.env-whitelist": "HADOOP_CONF_DIR,JAVA_HOME,JAVA_TOOL_OPTIONS,PATH",
            "nodemanager.resource.memory-mb": 8192,
            "nodemanager.resource.cpu-vcores": 8,
            "nodemanager.vmem-check-enabled": "false",
            "nodemanager.disk-health-checker.max-disk-utilization-per-disk-percentage": 99.9,
            "nodemanager.recovery.enabled": "true",
            "nodemanager.recovery.supervised": "true",
            "nodemanager.recovery.dir": home / "state",
        }
        if self.hdfs:
            facts = self.hdfs.facts
            core.update(read_xml(Path(facts["conf_dir"], "core-site.xml")))
            shutil.copy(Path(facts["conf_dir"], "hdfs-site.xml"), conf)
            settings["resourcemanager.proxy-user-privileges.enabled"] = "true"
            for server in "resourcemanager", "nodemanager":
                settings.update({f"{server}.principal": facts["yarn_principal"], f"{server}.keytab": facts["yarn_keytab"]})
        write_xml(conf / "core-site.xml", core)
        write_xml(conf / "yarn-site.xml", {f"yarn.{key}": value for key, value in settings.items()})

    def start(self, *hosts):
        for host in hosts:
            main = "resourcemanager.ResourceManager" if host == self.manager else "nodemanager.NodeManager"
            home = self.work / host
            options = ["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Djava.io.tmpdir={home}"]
            # Hadoop before 3.5 needs it on Java 17 and later.
            options += ["-XX:+IgnoreUnrecognizedVMOptions", "--add-opens=java.base/java.lang=ALL-UNNAMED"]
            # Only for the servers: holdfast-yarn must find the realm by its own configuration.
            options += self.hdfs.facts["jvm_options"] if self.hdfs else []
            command = [f"{self.environment['JAVA_HOME']}/bin/java", *options, "-cp", f"{home}/conf:{self.libs}/*", f"{SERVERS}.{main}"]
            with open(home / "server.log", "a") as log:
                self.servers[host] = subprocess.Popen(command, env=self.environment, cwd=home, stdout=log, stderr=log)

    def registrations(self):
        """How often a node has registered, over all starts of the ResourceManager."""
        for host, server in self.servers.items():
            if server.poll() is not None:
                raise subprocess.SubprocessError(f"a server has ended by itself: see {self.work / host}/server.log")
        log = self.work / self.manager / "server.log"
        return log.read_text().count("registered with capability") if log.exists() else 0

    def kill_server(self, host):
        """SIGKILL for the JVM. Its containers run on."""
        server = self.servers.pop(host)
        server.kill()
        server.wait()

    def crash(self, *hosts):
        """As if the machines lost their power."""
        for host in hosts:
            if host in self.servers:
                self.kill_server(host)
        while pids := [pid for pid, directory, _ in self.processes() if directory.parts[0] in hosts]:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def processes(self):
        """What this YARN's nodes have started: it works in their directories."""
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError, ValueError):
                directory = Path(os.readlink(entry / "cwd")).relative_to(self.work)
                if directory.parts[1:2] == ("local",):
                    yield int(entry.name), directory, (entry / "cmdline").read_text().split("\0")

    def containers(self, role=None):
        found = set()
        for pid, directory, words in self.processes():
            if words[0].endswith("/java") and "holdfast.yarn.Master" in words:
                found.add(Container(directory.name, "master", directory.parts[0], pid))
            elif words[:2] in (["./holdfast", "coordinator"], ["./holdfast", "worker"]):
                found.add(Container(directory.name, words[1], directory.parts[0], pid))
        # A process that has forked shows twice for a moment.
        once = {container.id: container for container in sorted(found, reverse=True)}
        return {container for container in once.values() if role in (None, container.role)}
