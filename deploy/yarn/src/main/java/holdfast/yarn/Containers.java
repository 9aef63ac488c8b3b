package holdfast.yarn;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.yarn.api.ApplicationConstants;
import org.apache.hadoop.yarn.api.protocolrecords.AllocateResponse;
import org.apache.hadoop.yarn.api.records.Container;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.api.records.ContainerLaunchContext;
import org.apache.hadoop.yarn.api.records.ContainerReport;
import org.apache.hadoop.yarn.api.records.ContainerState;
import org.apache.hadoop.yarn.api.records.FinalApplicationStatus;
import org.apache.hadoop.yarn.api.records.LocalResource;
import org.apache.hadoop.yarn.api.records.NodeState;
import org.apache.hadoop.yarn.api.records.Priority;
import org.apache.hadoop.yarn.api.records.Resource;
import org.apache.hadoop.yarn.api.records.SignalContainerCommand;
import org.apache.hadoop.yarn.client.api.AMRMClient;
import org.apache.hadoop.yarn.client.api.AMRMClient.ContainerRequest;
import org.apache.hadoop.yarn.client.api.NMClient;
import org.apache.hadoop.yarn.client.api.YarnClient;
import org.apache.hadoop.yarn.conf.YarnConfiguration;
import org.apache.hadoop.yarn.exceptions.YarnException;

/**
 * The master's calls to ResourceManager and NodeManagers.
 *
 * <p>A container's priority says what it is for, because the priority survives restarts of master and ResourceManager. A
 * coordinator's is its number, so coordinators are served before workers.
 */
final class Containers {
    private static final int WORKER_PRIORITY = 1_000_000;
    /** For two heartbeats of a node only a worker's preferred one will do. The capacity scheduler passes a mere wish over. */
    private static final long INSISTING_MS = 2000;

    private final Settings settings;
    private final ContainerId own;
    private final AMRMClient<ContainerRequest> scheduler = AMRMClient.createAMRMClient();
    private final NMClient nodes = NMClient.createNMClient();
    private final YarnClient cluster = YarnClient.createYarnClient();
    /** The requests that are open, by their ids. */
    private final Map<Long, ContainerRequest> asked = new HashMap<>();
    private final Map<Long, Long> insistingUntilMs = new HashMap<>();
    private long lastRequestId;

    Containers(Settings settings, ContainerId own, Configuration hadoop) {
        this.settings = settings;
        this.own = own;
        scheduler.init(hadoop);
        scheduler.start();
        nodes.init(hadoop);
        nodes.cleanupRunningContainersOnStop(false);
        nodes.start();
        cluster.init(hadoop);
        cluster.start();
    }

    /** Hadoop's settings, with calls that give up within a minute. Its defaults wait for up to a quarter of an hour. */
    static Configuration hadoop() {
        Configuration hadoop = new YarnConfiguration();
        hadoop.setInt("ipc.client.connect.max.retries", 0);
        hadoop.setInt("ipc.client.connect.max.retries.on.timeouts", 0);
        hadoop.setLong(YarnConfiguration.RESOURCEMANAGER_CONNECT_RETRY_INTERVAL_MS, 1000);
        hadoop.setLong(YarnConfiguration.RESOURCEMANAGER_CONNECT_MAX_WAIT_MS, 30_000);
        hadoop.setLong(YarnConfiguration.CLIENT_NM_CONNECT_RETRY_INTERVAL_MS, 1000);
        hadoop.setLong(YarnConfiguration.CLIENT_NM_CONNECT_MAX_WAIT_MS, 3000);
        hadoop.setBoolean(YarnConfiguration.TIMELINE_SERVICE_ENABLED, false);
        return hadoop;
    }

    static Box box(Container container, long nowMs) {
        return new Box(container.getId().toString(), number(container.getPriority()), container.getNodeId().getHost(), nowMs);
    }

    private static int number(Priority priority) {
        return priority.getPriority() == WORKER_PRIORITY ? Box.WORKER : priority.getPriority();
    }

    /** Answers the containers of earlier masters. */
    List<Container> register(String host) throws IOException, YarnException {
        return scheduler.registerApplicationMaster(host, -1, "").getContainersFromPreviousAttempts();
    }

    void unregister(FinalApplicationStatus status, String reason) throws IOException, YarnException {
        scheduler.unregisterApplicationMaster(status, reason, null);
    }

    /** Makes these the open requests: coordinators by number with the nodes that will do, and workers by preferred node. */
    void ask(Map<Integer, Set<String>> coordinators, List<String> workers, long nowMs) {
        Map<Integer, Set<String>> unasked = new HashMap<>(coordinators);
        List<String> unaskedWorkers = new ArrayList<>(workers);
        for (ContainerRequest request : new ArrayList<>(asked.values())) {
            int number = number(request.getPriority());
            if (number == Box.WORKER && !unaskedWorkers.isEmpty()) {
                // An open request stays whatever it prefers, since YARN may have met it already.
                int same = request.getNodes() == null ? -1 : unaskedWorkers.indexOf(request.getNodes().get(0));
                unaskedWorkers.remove(Math.max(0, same));
                if (nowMs > insistingUntilMs.getOrDefault(request.getAllocationRequestId(), Long.MAX_VALUE)) {
                    withdraw(request.getAllocationRequestId());
                    add(worker());
                }
            } else if (number == Box.WORKER || !unasked.remove(number, new HashSet<>(request.getNodes()))) {
                withdraw(request.getAllocationRequestId());
            }
        }
        unasked.forEach((number, hosts) -> add(ContainerRequest.newBuilder()
                .capability(Resource.newInstance(settings.coordinatorMb, 1)).priority(Priority.newInstance(number))
                .nodes(hosts.toArray(new String[0])).relaxLocality(false)));
        for (String host : unaskedWorkers) {
            if (host == null) {
                add(worker());
            } else {
                add(worker().nodes(new String[] {host}).relaxLocality(false));
                insistingUntilMs.put(lastRequestId, nowMs + INSISTING_MS);
            }
        }
    }

    private ContainerRequest.ContainerRequestBuilder worker() {
        return ContainerRequest.newBuilder().capability(Resource.newInstance(settings.workerMb, settings.workerCores))
                .priority(Priority.newInstance(WORKER_PRIORITY))
                .nodeLabelsExpression(settings.get("yarn.taskmanager.node-label"));
    }

    private void add(ContainerRequest.ContainerRequestBuilder builder) {
        ContainerRequest request = builder.allocationRequestId(++lastRequestId).build();
        scheduler.addContainerRequest(request);
        asked.put(lastRequestId, request);
    }

    private void withdraw(long requestId) {
        ContainerRequest request = asked.remove(requestId);
        insistingUntilMs.remove(requestId);
        if (request != null) {
            scheduler.removeContainerRequest(request);
        }
    }

    boolean isAsking() {
        return !asked.isEmpty();
    }

    AllocateResponse heartbeat() throws IOException, YarnException {
        AllocateResponse response = scheduler.allocate(0);
        // A request that is met and stays open would be met again.
        response.getAllocatedContainers().forEach(container -> withdraw(container.getAllocationRequestId()));
        return response;
    }

    void release(String id) {
        scheduler.releaseAssignedContainer(ContainerId.fromString(id));
    }

    void track(String url) {
        scheduler.updateTrackingUrl(url);
    }

    // The calls below may take long, and any thread may make them.

    /**
     * With `exec` the binary gets YARN's signals, and YARN its exit code. The delegation tokens are for the NodeManager, and a job
     * could read the container's copy.
     */
    void launch(Container container, String role, Map<String, String> environment, Map<String, LocalResource> files,
            ByteBuffer tokens) throws IOException, YarnException {
        String tokenFile = UserGroupInformation.HADOOP_TOKEN_FILE_LOCATION;
        String command = "rm -f $" + tokenFile + "; unset " + tokenFile + "; exec ./holdfast " + role + " --config holdfast.yaml" + toLogs();
        nodes.startContainer(container,
                ContainerLaunchContext.newInstance(files, environment, Collections.singletonList(command), null, tokens, null));
    }

    static String toLogs() {
        String logs = ApplicationConstants.LOG_DIR_EXPANSION_VAR;
        return " 1>" + logs + "/stdout 2>" + logs + "/stderr";
    }

    /** SIGTERM alone. A release would follow it with SIGKILL after a quarter of a second. */
    void terminate(String id) throws IOException, YarnException {
        cluster.signalToContainer(ContainerId.fromString(id), SignalContainerCommand.GRACEFUL_SHUTDOWN);
    }

    Set<String> runningNodes() throws IOException, YarnException {
        return runningNodes(cluster);
    }

    static Set<String> runningNodes(YarnClient cluster) throws IOException, YarnException {
        Set<String> hosts = new TreeSet<>();
        cluster.getNodeReports(NodeState.RUNNING).forEach(node -> hosts.add(node.getNodeId().getHost()));
        return hosts;
    }

    /** The containers that the ResourceManager counts as this application's, but for the master's own. */
    Set<String> counted() throws IOException, YarnException {
        Set<String> ids = new HashSet<>();
        for (ContainerReport report : cluster.getContainers(own.getApplicationAttemptId())) {
            if (report.getContainerState() != ContainerState.COMPLETE && !report.getContainerId().equals(own)) {
                ids.add(report.getContainerId().toString());
            }
        }
        return ids;
    }
}
