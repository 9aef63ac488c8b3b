package holdfast.yarn;

import java.io.File;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSError;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.security.token.SecretManager.InvalidToken;
import org.apache.hadoop.yarn.api.protocolrecords.AllocateResponse;
import org.apache.hadoop.yarn.api.records.Container;
import org.apache.hadoop.yarn.api.records.ContainerExitStatus;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.api.records.ContainerStatus;
import org.apache.hadoop.yarn.api.records.FinalApplicationStatus;
import org.apache.hadoop.yarn.api.records.LocalResource;
import org.apache.hadoop.yarn.conf.YarnConfiguration;
import org.apache.hadoop.yarn.exceptions.ApplicationAttemptNotFoundException;
import org.apache.hadoop.yarn.exceptions.YarnException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The application master: carries out what {@link Coordinators} and {@link Workers} decide.
 *
 * <p>One thread owns all state. Calls that may take long run as chores on others and hand their results back. The master
 * outlasts every failure of a call, since YARN ends all containers once its attempts are used up.
 */
public final class Master implements Effects {
    static final String FOLDER_VARIABLE = "CLUSTER_FOLDER";
    /** Who a process is for an HDFS without Kerberos. */
    static final String USER_VARIABLE = "HADOOP_USER_NAME";

    private static final Logger LOG = LoggerFactory.getLogger(Master.class);
    /** For a process to stop in order, which may include a checkpoint. */
    private static final long GRACE_MS = 30_000;
    private static final int SIGTERM = 15;
    private static final long AUDIT_MS = 3000;
    /** The list of nodes is long on a large cluster. */
    private static final long NODES_MS = 60_000;
    private static final long RESTLESS_MS = 1000;
    private static final long SETTLED_MS = 10_000;
    /** By default a delegation token expires after a day without a renewal. */
    private static final long TOKENS_MS = 3_600_000;
    private static final File CONFIG = new File("holdfast.yaml");

    private final Binary binary = new Binary(new File("holdfast"), CONFIG);
    private final Configuration hadoop = Containers.hadoop();
    private final String application;
    private final Settings settings;
    private final Kerberos kerberos;
    private final Folder folder;
    private final Map<String, LocalResource> files;
    private final long nodeExpiryMs;
    private final Containers yarn;
    private final Coordinators coordinators;
    private final Workers workers = new Workers(this);

    private final Map<String, Box> boxes = new HashMap<>();
    private final Map<String, Container> unlaunched = new HashMap<>();
    /** Containers that got SIGTERM, each with the end of its grace. */
    private final Map<String, Long> leaving = new HashMap<>();
    /** In how many audits in a row the ResourceManager and this master disagreed on a container. */
    private Map<String, Integer> doubts = new HashMap<>();
    /** By role or chore, for the report. */
    private final Map<String, String> problems = new TreeMap<>();
    private String reported = "";
    /** Null while the cluster is to run. */
    private FinalApplicationStatus ending;
    private String endReason;

    private final ExecutorService choreThreads = Executors.newCachedThreadPool();
    private final ExecutorService containerThreads = Executors.newFixedThreadPool(16);
    private final BlockingQueue<Step> inbox = new LinkedBlockingQueue<>();
    private final Set<String> runningChores = new HashSet<>();
    private final Map<String, Long> choresEndedMs = new HashMap<>();

    private interface Step {
        void run() throws IOException;
    }

    private interface Then<T> {
        void accept(T result) throws IOException;
    }

    private Master(ContainerId own) throws IOException, InterruptedException {
        application = own.getApplicationAttemptId().getApplicationId().toString();
        settings = binary.settings(Kerberos.inheritedVariables(), false);
        kerberos = new Kerberos(settings, CONFIG);
        kerberos.logIn(hadoop);
        folder = new Folder(new Path(System.getenv(FOLDER_VARIABLE)), hadoop);
        files = folder.shipped(application);
        if (files.containsKey(Keys.ADMIN)) {
            settings.useKey();
            binary.useToken(new File(Keys.ADMIN));
        }
        coordinators = new Coordinators(settings, this, plan());
        sawWish(wish());
        nodeExpiryMs = hadoop.getLong(YarnConfiguration.RM_NM_EXPIRY_INTERVAL_MS,
                YarnConfiguration.DEFAULT_RM_NM_EXPIRY_INTERVAL_MS);
        yarn = new Containers(settings, own, hadoop);
    }

    public static void main(String[] arguments) throws InterruptedException {
        try {
            start(ContainerId.fromString(System.getenv("CONTAINER_ID"))).run();
            System.exit(0);
        } catch (IOException | YarnException | RuntimeException | Error e) {
            LOG.error("this master ends", e);
            System.exit(1);
        }
    }

    private static Master start(ContainerId own) throws InterruptedException {
        while (true) {
            try {
                return new Master(own);
            } catch (IOException | Refusal e) {
                LOG.warn("cannot log in or read the cluster's folder yet: {}", e.toString());
                Thread.sleep(5000);
            }
        }
    }

    private void run() throws IOException, YarnException, InterruptedException {
        Kerberos.deleteTokenFile();
        yarn.register(System.getenv("NM_HOST")).forEach(this::adopt);
        while (ending == null || !boxes.isEmpty()) {
            long nowMs = nowMs();
            boolean hasPeers = settings.coordinators == 0 || coordinators.plan() != null;
            boolean asksWorkers = ending == null && hasPeers && choresEndedMs.containsKey("nodes");
            yarn.ask(ending == null ? coordinators.lacking(nowMs) : Collections.emptyMap(),
                    asksWorkers ? workers.lacking(nowMs) : Collections.emptyList(), nowMs);
            try {
                heard(yarn.heartbeat());
            } catch (ApplicationAttemptNotFoundException | InvalidToken e) {
                throw e;
            } catch (IOException | YarnException e) {
                // Another master may run by now, so this one does nothing meanwhile.
                LOG.warn("the ResourceManager does not answer: {}", e.toString());
                Thread.sleep(settings.heartbeatMs);
                continue;
            }
            stopNext();
            startChores();
            boolean isBusy = yarn.isAsking() || !leaving.isEmpty();
            Step step = inbox.poll(isBusy ? settings.askingHeartbeatMs : settings.heartbeatMs, TimeUnit.MILLISECONDS);
            for (; step != null; step = inbox.poll()) {
                take(step);
            }
        }
        LOG.info("the application ends: {}", endReason);
        yarn.unregister(ending, endReason);
    }

    private void take(Step step) {
        try {
            step.run();
        } catch (IOException e) {
            reportProblem("plan", "cannot record the next step: " + e.getMessage());
        }
    }

    private void heard(AllocateResponse response) {
        response.getContainersFromPreviousAttempts().forEach(this::adopt);
        for (Container container : response.getAllocatedContainers()) {
            Box box = Containers.box(container, nowMs());
            boxes.put(box.id, box);
            unlaunched.put(box.id, container);
            if (ending != null) {
                release(box);
            } else if (box.number == Box.WORKER) {
                workers.granted(box);
            } else {
                take(() -> coordinators.granted(box));
            }
        }
        for (ContainerStatus status : response.getCompletedContainersStatuses()) {
            ended(status.getContainerId().toString(), status.getExitStatus(), status.getDiagnostics());
        }
    }

    private void adopt(Container container) {
        Box box = Containers.box(container, nowMs());
        if (boxes.putIfAbsent(box.id, box) != null) {
            return;
        }
        LOG.info("adopting {}", box);
        if (box.number == Box.WORKER) {
            workers.boxes.add(box);
        } else {
            coordinators.adopt(box);
        }
    }

    private void ended(String id, int code, String diagnostics) {
        Box box = boxes.get(id);
        if (box == null || leaving.containsKey(id)) {
            forget(id);
            return;
        }
        forget(id);
        String text = box + " ended with code " + code + ": " + cause(code, diagnostics);
        reportProblem(box.number == Box.WORKER ? "worker" : "coordinator-" + box.number, text);
        if (box.number == Box.WORKER) {
            workers.ended(box, code, nowMs());
            return;
        }
        coordinators.ended(box, code, nowMs());
        // A wrong setting or a refusal will not pass. A cluster that exists is never ended for one.
        Plan plan = coordinators.plan();
        if ((code == 2 || code == 3) && plan != null && plan.clusterId() == null) {
            end(FinalApplicationStatus.FAILED, text);
        }
    }

    /** The binary's last line is its reason, and the NodeManager quotes it last. For other ends YARN's reason comes first. */
    private static String cause(int code, String diagnostics) {
        if (code > 128 && code <= 128 + SIGTERM) {
            return "signal " + (code - 128);
        }
        String[] lines = (diagnostics == null ? "" : diagnostics).trim().split("\\s*\n\\s*");
        String line = lines[code > 0 && code < 128 ? lines.length - 1 : 0];
        // Without its time, a reason that comes again is the same text.
        return line.isEmpty() ? "it was stopped" : line.replaceFirst("^(\\[[^]]*]|\\S+ +ERROR \\S+: )", "");
    }

    private void forget(String id) {
        boxes.remove(id);
        unlaunched.remove(id);
        leaving.remove(id);
    }

    private void end(FinalApplicationStatus status, String reason) {
        if (ending == null) {
            ending = status;
            endReason = reason;
        }
    }

    /** At the end workers go first, so that a leader is there for their last checkpoints. */
    private void stopNext() {
        new HashMap<>(leaving).forEach((id, deadlineMs) -> {
            if (nowMs() > deadlineMs) {
                release(boxes.get(id));
            }
        });
        if (ending != null) {
            boolean hasWorkers = boxes.values().stream().anyMatch(box -> box.number == Box.WORKER);
            List<Box> next = hasWorkers ? workers.boxes : coordinators.boxes;
            next.forEach(this::stop);
            next.clear();
        }
    }

    private void startChores() {
        chore("relogin", kerberos.reloginMs, () -> {
            kerberos.relogin();
            return true;
        }, done -> { });
        chore("renewal of tokens", TOKENS_MS, () -> kerberos.containerTokens(folder.path, hadoop), tokens -> { });
        chore("wish", RESTLESS_MS, this::wish, this::sawWish);
        chore("audit", AUDIT_MS, yarn::counted, this::audit);
        String report = report();
        if (!report.equals(reported)) {
            chore("report", 0, () -> {
                folder.report(application, report);
                return report;
            }, written -> reported = written);
        }
        if (ending != null) {
            return;
        }
        chore("nodes", coordinators.needsNodes() ? RESTLESS_MS : NODES_MS, yarn::runningNodes, running -> {
            coordinators.sawNodes(running);
            workers.sawNodes(running, application.hashCode());
        });
        if (problems.containsKey("plan")) {
            chore("plan", RESTLESS_MS, this::plan, coordinators::sawPlan);
        }
        Plan plan = coordinators.plan();
        boolean isRestless = !coordinators.isSettled() || workers.hasSurplus();
        chore("look", isRestless ? RESTLESS_MS : SETTLED_MS, () -> binary.look(settings, plan), view -> saw(view, plan));
    }

    /** Runs {@code work} elsewhere and {@code then} here, unless the chore is running or has paused less than that. */
    private <T> void chore(String name, long pauseMs, Callable<T> work, Then<T> then) {
        Long endedMs = choresEndedMs.get(name);
        if (endedMs != null && nowMs() - endedMs < pauseMs || !runningChores.add(name)) {
            return;
        }
        choreThreads.execute(() -> {
            try {
                T result = work.call();
                inbox.add(() -> {
                    problems.remove(name);
                    then.accept(result);
                });
            } catch (Exception | FSError e) {
                inbox.add(() -> reportProblem(name, name + " failed: " + e.getMessage()));
            }
            inbox.add(() -> {
                runningChores.remove(name);
                choresEndedMs.put(name, nowMs());
            });
        });
    }

    private Plan plan() throws IOException {
        return settings.coordinators == 0 ? null : folder.plan();
    }

    private Wish wish() throws IOException {
        Wish wish = folder.wish();
        if (wish == null) {
            throw new IOException(folder.path + " is gone; restore it");
        }
        return wish;
    }

    private void sawWish(Wish wish) {
        if (!wish.application.equals(application)) {
            end(FinalApplicationStatus.KILLED, wish.application + " runs this cluster now");
        } else if (wish.stops) {
            end(FinalApplicationStatus.SUCCEEDED, "stopped by holdfast-yarn");
        } else {
            workers.wished = wish.workers;
        }
    }

    private void saw(View view, Plan lookedBy) throws IOException {
        if (ending != null) {
            return;
        }
        workers.trim(view);
        if (view.leader != null) {
            yarn.track(view.leader);
        }
        if (workers.boxes.size() == workers.wished && workers.boxes.stream().allMatch(box -> view.busySlots.containsKey(box.id))) {
            problems.remove("worker");
        }
        if (lookedBy == null || lookedBy != coordinators.plan()) {
            return;
        }
        lookedBy.retired.forEach(number -> problems.remove("coordinator-" + number));
        for (Box box : coordinators.boxes) {
            if (view.answering.contains(settings.rest(box.host)) && view.voters.contains(box.number)) {
                problems.remove("coordinator-" + box.number);
            }
        }
        coordinators.saw(view, nowMs());
        String[] change = coordinators.change(view);
        if (change == null) {
            problems.remove("change of members");
        } else {
            chore("change of members", 0, () -> binary.call(change), done -> LOG.info(done.trim()));
        }
    }

    /**
     * Compares the containers with the ResourceManager's. A restarted ResourceManager never reports the containers of a node
     * that died meanwhile. A node that returns brings containers back that were reported lost and are replaced.
     */
    private void audit(Set<String> counted) {
        Set<String> all = new HashSet<>(counted);
        all.addAll(boxes.keySet());
        Map<String, Integer> before = doubts;
        doubts = new HashMap<>();
        for (String id : all) {
            int audits = before.getOrDefault(id, 0) + 1;
            if (counted.contains(id) != boxes.containsKey(id)) {
                doubts.put(id, audits);
            }
            if (!boxes.containsKey(id) && audits > 2) {
                LOG.info("giving back {}, which was replaced", id);
                yarn.release(id);
            } else if (!counted.contains(id) && audits > 2 + nodeExpiryMs / AUDIT_MS) {
                ended(id, ContainerExitStatus.ABORTED, "the ResourceManager does not know it any more");
            }
        }
    }

    /** A line for each container, then lines that begin with "! ". */
    private String report() {
        List<String> lines = new ArrayList<>();
        boxes.values().forEach(box -> lines.add(box + "\n"));
        Collections.sort(lines);
        List<String> notes = coordinators.waits();
        if (workers.boxes.size() < workers.wished) {
            notes.add(workers.boxes.size() + " of " + workers.wished + " workers have a container");
        }
        notes.addAll(problems.values());
        if (ending != null) {
            notes = Collections.singletonList("stopping");
        }
        notes.forEach(note -> lines.add("! " + note.replace('\n', ' ') + "\n"));
        return String.join("", lines);
    }

    private void reportProblem(String subject, String text) {
        if (!text.equals(problems.put(subject, text))) {
            LOG.warn(text);
        }
    }

    @Override
    public void launch(Box box) {
        LOG.info("starting {}", box);
        Container container = unlaunched.remove(box.id);
        Map<String, String> environment = Kerberos.inheritedVariables();
        environment.put(USER_VARIABLE, System.getenv(USER_VARIABLE));
        if (Kerberos.masterTokenExpires(hadoop)) {
            // The leader lists it among the cluster's problems.
            environment.put("YARN_MASTER_TOKEN_EXPIRES", "true");
        }
        Plan plan = coordinators.plan();
        if (plan != null) {
            environment.put("HOLDFAST_HIGH_AVAILABILITY__RAFT__PEERS", plan.peers(settings.rpcPort));
        }
        if (box.number != Box.WORKER) {
            environment.put("HOLDFAST_YARN_STANDING", plan.standing(box.number).toString());
        }
        String key = box.number == Box.WORKER ? Keys.WORKER : Keys.CLUSTER;
        if (files.containsKey(key)) {
            environment.put(Keys.KEY_FILE_VARIABLE, key);
        }
        containerThreads.execute(() -> {
            try {
                yarn.launch(container, box.number == Box.WORKER ? "worker" : "coordinator", environment, Keys.withOnly(key, files),
                        kerberos.containerTokens(folder.path, hadoop));
            } catch (IOException | YarnException | RuntimeException e) {
                inbox.add(() -> {
                    yarn.release(box.id);
                    ended(box.id, 0, "it could not be started: " + e.getMessage());
                });
            }
        });
    }

    @Override
    public void release(Box box) {
        LOG.info("giving back {}", box);
        forget(box.id);
        yarn.release(box.id);
    }

    @Override
    public void stop(Box box) {
        // A cluster that was never founded has nothing to save.
        if (unlaunched.containsKey(box.id) || ending == FinalApplicationStatus.FAILED) {
            release(box);
            return;
        }
        LOG.info("stopping {}", box);
        leaving.put(box.id, nowMs() + GRACE_MS);
        containerThreads.execute(() -> {
            try {
                yarn.terminate(box.id);
            } catch (IOException | YarnException | RuntimeException e) {
                inbox.add(() -> release(box));
            }
        });
    }

    @Override
    public void record(Plan plan) throws IOException {
        folder.record(plan);
        LOG.info("plan {}: {}", plan.version, plan.text().trim().replace("\n", "; "));
    }

    private static long nowMs() {
        return System.nanoTime() / 1_000_000;
    }
}
