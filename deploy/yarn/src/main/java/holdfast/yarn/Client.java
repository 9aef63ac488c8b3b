package holdfast.yarn;

import java.io.File;
import java.io.IOException;
import java.net.URISyntaxException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.yarn.api.ApplicationConstants;
import org.apache.hadoop.yarn.api.ApplicationConstants.Environment;
import org.apache.hadoop.yarn.api.records.ApplicationId;
import org.apache.hadoop.yarn.api.records.ApplicationReport;
import org.apache.hadoop.yarn.api.records.ApplicationSubmissionContext;
import org.apache.hadoop.yarn.api.records.ContainerLaunchContext;
import org.apache.hadoop.yarn.api.records.Priority;
import org.apache.hadoop.yarn.api.records.Resource;
import org.apache.hadoop.yarn.api.records.YarnApplicationState;
import org.apache.hadoop.yarn.client.api.YarnClient;
import org.apache.hadoop.yarn.client.api.YarnClientApplication;
import org.apache.hadoop.yarn.conf.YarnConfiguration;
import org.apache.hadoop.yarn.exceptions.ApplicationNotFoundException;
import org.apache.hadoop.yarn.exceptions.YarnException;

/** `holdfast-yarn start|status|env|scale|stop`. */
public final class Client {
    private static final String USAGE = String.join("\n",
            "Runs Holdfast on Hadoop YARN.",
            "",
            "  holdfast-yarn start       submit the cluster, wait for it, and print what `env` prints",
            "  holdfast-yarn status      show containers, problems and the cluster",
            "  holdfast-yarn env         print the variables for `holdfast` commands: eval \"$(holdfast-yarn env)\"",
            "  holdfast-yarn scale N     change the number of workers until the next start",
            "  holdfast-yarn stop        stop workers, then coordinators; the next start resumes the jobs",
            "",
            "  --recover           with start: form an empty cluster for `holdfast recover`, after the loss of disks",
            "  --config FILE       the cluster's configuration [default: holdfast.yaml]",
            "  --binary FILE       the program to run and to ship [default: holdfast on the PATH]",
            "  --timeout SECONDS   how long to wait; then stop kills, and the others give up [default: 300]",
            "",
            "Exit codes: 0 done, 1 failed or no leader, 2 wrong usage or configuration");
    private static final List<String> RESERVED_NAMES = Arrays.asList("tmp", Keys.DIRECTORY);
    private static final long MASTER_MB = 512;
    private static final long POLL_MS = 500;

    private final File program;
    private final File config;
    private final long timeoutS;
    private final Binary binary;
    private final Settings settings;
    private final Configuration hadoop = Containers.hadoop();
    private final Kerberos kerberos;
    private final Folder folder;
    private final Keys keys;
    private final YarnClient yarn = YarnClient.createYarnClient();
    /** This user's copies of the REST tokens. Null for a cluster without a key. */
    private Path credentials;

    private Client(Map<String, String> options, boolean starts) throws IOException, InterruptedException {
        program = program(options.get("--binary"));
        config = new File(options.getOrDefault("--config", "holdfast.yaml")).getAbsoluteFile();
        timeoutS = count("--timeout", options.getOrDefault("--timeout", "300"));
        binary = new Binary(program, config);
        settings = binary.settings(Collections.emptyMap(), starts);
        kerberos = new Kerberos(settings, config);
        kerberos.logIn(hadoop);
        folder = Folder.of(settings, hadoop);
        keys = new Keys(settings, config, binary, folder);
        yarn.init(hadoop);
        yarn.start();
    }

    public static void main(String[] arguments) throws InterruptedException {
        try {
            run(arguments);
            System.exit(0);
        } catch (Refusal | IOException | YarnException e) {
            // Hadoop's messages go on with the server's stack.
            System.err.println("holdfast-yarn: " + String.valueOf(e.getMessage()).split("\n\tat ")[0]);
            System.exit(e instanceof Refusal ? 2 : 1);
        }
    }

    private static void run(String[] arguments) throws IOException, YarnException, InterruptedException {
        Map<String, String> options = new HashMap<>();
        List<String> words = new ArrayList<>();
        for (int i = 0; i < arguments.length; i++) {
            if (arguments[i].matches("--(config|binary|timeout)") && i + 1 < arguments.length) {
                options.put(arguments[i], arguments[++i]);
            } else {
                words.add(arguments[i]);
            }
        }
        String command = String.join(" ", words);
        if (words.contains("--help") || words.contains("-h")) {
            System.out.println(USAGE);
        } else if (command.matches("start( --recover)?|--recover start")) {
            new Client(options, true).start(words.contains("--recover"));
        } else if (command.equals("status")) {
            new Client(options, false).status();
        } else if (command.equals("env")) {
            new Client(options, false).env();
        } else if (command.equals("stop")) {
            new Client(options, false).stop();
        } else if (words.size() == 2 && words.get(0).equals("scale")) {
            int workers = count("scale", words.get(1));
            new Client(options, false).scale(workers);
        } else {
            throw new Refusal("expected start, status, env, scale N or stop, not '" + command + "'\n\n" + USAGE);
        }
    }

    private static int count(String name, String text) {
        if (!text.matches("\\d{1,5}")) {
            throw new Refusal(name + " takes a number from 0 to 99999, not '" + text + "'");
        }
        return Integer.parseInt(text);
    }

    private static File program(String given) {
        List<File> places = new ArrayList<>();
        for (String directory : System.getenv().getOrDefault("PATH", "").split(":")) {
            places.add(new File(directory, "holdfast"));
        }
        for (File place : given == null ? places : Collections.singletonList(new File(given))) {
            if (place.isFile() && place.canExecute()) {
                return place;
            }
        }
        throw new Refusal((given == null ? "holdfast is not on the PATH" : given + " is no program") + "; name it with --binary");
    }

    private void start(boolean recovers) throws IOException, YarnException, InterruptedException {
        Map<String, File> files = files();
        keys.check(files.values());
        Wish before = folder.wish();
        if (before != null && isAlive(before)) {
            throw new IOException("cluster '" + settings.cluster + "' runs already, as " + before.application
                    + "; see `holdfast-yarn status`");
        }
        Kerberos.checkMasterToken(folder.path, hadoop);
        checkCoordinators();
        Plan lost = recovers ? lostPlan() : null;
        YarnClientApplication created = yarn.createApplication();
        checkSizes(created.getNewApplicationResponse().getMaximumResourceCapability());
        ApplicationSubmissionContext context = describe(created.getApplicationSubmissionContext());
        String application = context.getApplicationId().toString();
        Wish wish = new Wish(before == null ? 1 : before.version + 1, application, settings.number("yarn.workers", 0), false);
        folder.create();
        Map<String, String> keyFiles = keys.prepare();
        folder.record(wish);
        if (lost != null) {
            folder.record(lost.recovering(true));
        }
        if (before != null) {
            folder.forget(before.application);
        }
        folder.restrict(application);
        for (Map.Entry<String, File> file : files.entrySet()) {
            folder.ship(application, file.getValue(), file.getKey());
        }
        for (Map.Entry<String, String> file : keyFiles.entrySet()) {
            folder.shipText(application, file.getKey(), file.getValue());
        }
        connect(application);
        context.setAMContainerSpec(master(application));
        yarn.submitApplication(context);
        System.err.println("submitted " + application);
        await(wish);
        printVariables();
    }

    private void connect(String application) throws IOException {
        credentials = keys.fetch(application);
        if (credentials != null) {
            settings.useKey();
            binary.useToken(Keys.local(credentials, Keys.ADMIN).toFile());
        }
    }

    private Plan lostPlan() throws IOException {
        Plan plan = settings.coordinators == 0 ? null : folder.plan();
        if (plan == null || plan.clusterId() == null) {
            throw new Refusal("--recover needs the plan of coordinators that have run on YARN, and " + folder.path
                    + " has none; check 'yarn.staging-directory', or recover with coordinators outside YARN");
        }
        return plan;
    }

    /** What containers get, by its name there. */
    private Map<String, File> files() {
        Map<String, File> files = new LinkedHashMap<>();
        files.put("holdfast", program);
        files.put("holdfast.yaml", config);
        try {
            files.put("holdfast-yarn.jar", new File(Client.class.getProtectionDomain().getCodeSource().getLocation().toURI()));
        } catch (URISyntaxException e) {
            throw new Refusal("cannot find holdfast-yarn.jar: " + e.getMessage());
        }
        kerberos.files().forEach((name, file) -> {
            if (!file.isFile()) {
                throw new Refusal("'security.kerberos.*' names " + file + ", which is not a file");
            }
            if (RESERVED_NAMES.contains(name) || files.put(name, file) != null) {
                throw new Refusal("containers have a '" + name + "' already; change 'yarn.security.kerberos.localized-keytab-path'");
            }
        });
        for (String name : settings.list("yarn.ship-files")) {
            File file = config.toPath().resolveSibling(name).normalize().toFile();
            if (!file.exists()) {
                throw new Refusal("'yarn.ship-files' names " + file + ", which is not there");
            }
            if (RESERVED_NAMES.contains(file.getName()) || files.put(file.getName(), file) != null) {
                throw new Refusal("'yarn.ship-files': containers have a '" + file.getName() + "' already; rename " + file);
            }
        }
        return files;
    }

    private void checkCoordinators() throws IOException, YarnException {
        if (settings.coordinators == 0) {
            return;
        }
        if ((settings.get(Settings.DATA_DIR) + "/").startsWith("/tmp/")) {
            System.err.println("warning: '" + Settings.DATA_DIR + "' is in /tmp, where a reboot may wipe the cluster");
        }
        Plan plan = folder.plan();
        if (plan != null && plan.hosts.size() != settings.coordinators) {
            throw new Refusal("cluster '" + settings.cluster + "' has " + plan.hosts.size() + " coordinators for good; set "
                    + "'yarn.coordinators' back to that");
        }
        int nodes = plan == null ? Containers.runningNodes(yarn).size() : settings.coordinators;
        if (nodes < settings.coordinators) {
            throw new Refusal(settings.coordinators + " coordinators need a node each, and YARN runs " + nodes
                    + "; start more nodes, or lower 'yarn.coordinators'");
        }
    }

    /** The ResourceManager would answer every heartbeat with an error. */
    private void checkSizes(Resource most) {
        String[] keys = {"jobmanager.memory.process.size", "taskmanager.memory.process.size", "yarn.containers.vcores"};
        long[] asked = {settings.coordinators == 0 ? 0 : settings.coordinatorMb, settings.workerMb, settings.workerCores};
        long[] limits = {most.getMemorySize(), most.getMemorySize(), most.getVirtualCores()};
        for (int i = 0; i < keys.length; i++) {
            if (asked[i] > limits[i]) {
                throw new Refusal("YARN's containers have at most " + most.getMemorySize() + " MB and "
                        + most.getVirtualCores() + " cores, not " + asked[i] + "; lower '" + keys[i] + "'");
            }
        }
    }

    private ApplicationSubmissionContext describe(ApplicationSubmissionContext context) {
        context.setApplicationName(settings.get("yarn.application.name", "Holdfast " + settings.cluster));
        context.setApplicationType(settings.get("yarn.application.type", "Holdfast"));
        context.setApplicationTags(new HashSet<>(settings.list("yarn.tags")));
        context.setQueue(settings.get("yarn.application.queue", YarnConfiguration.DEFAULT_QUEUE_NAME));
        context.setNodeLabelExpression(settings.get("yarn.application.node-label"));
        int priority = settings.number("yarn.application.priority", -1);
        if (priority >= 0) {
            context.setPriority(Priority.newInstance(priority));
        }
        context.setResource(Resource.newInstance(MASTER_MB, settings.number("yarn.appmaster.vcores", 1)));
        context.setKeepContainersAcrossApplicationAttempts(true);
        context.setMaxAppAttempts(settings.number("yarn.application-attempts", 10));
        // Short, because most clusters allow two attempts, and the end of the last one ends every container.
        context.setAttemptFailuresValidityInterval(
                settings.millis("yarn.application-attempt-failures-validity-interval", 10_000, 1));
        return context;
    }

    private ContainerLaunchContext master(String application) throws IOException {
        List<String> classPath = new ArrayList<>(Arrays.asList(hadoop.getTrimmedStrings(
                YarnConfiguration.YARN_APPLICATION_CLASSPATH,
                YarnConfiguration.DEFAULT_YARN_CROSS_PLATFORM_APPLICATION_CLASSPATH)));
        classPath.add(0, "holdfast-yarn.jar");
        Map<String, String> environment = kerberos.variables();
        environment.put("CLASSPATH", String.join(ApplicationConstants.CLASS_PATH_SEPARATOR, classPath));
        environment.put(Master.FOLDER_VARIABLE, folder.path.toString());
        // Without Kerberos a container may run as YARN's own user, who cannot enter the folder.
        environment.put(Master.USER_VARIABLE, UserGroupInformation.getCurrentUser().getShortUserName());
        String command = "exec " + Environment.JAVA_HOME.$$() + "/bin/java -Xmx192m -XX:+UseSerialGC -XX:TieredStopAtLevel=1"
                // As in the script holdfast-yarn, against the warnings of Java 24 and later.
                + " -XX:+IgnoreUnrecognizedVMOptions --enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow"
                + " -XX:CompressedClassSpaceSize=64m -Dlog4j.configuration=holdfast/yarn/master.properties "
                + Master.class.getName() + Containers.toLogs();
        return ContainerLaunchContext.newInstance(Keys.withOnly(Keys.ADMIN, folder.shipped(application)), environment,
                Collections.singletonList(command), null, Kerberos.masterTokens(folder.path, hadoop), null);
    }

    /** Waits for a leader with the wished workers, and passes the master's problems on meanwhile. */
    private void await(Wish wish) throws IOException, YarnException, InterruptedException {
        Set<String> told = new HashSet<>();
        for (long deadlineNs = deadlineNs(); System.nanoTime() < deadlineNs; Thread.sleep(POLL_MS)) {
            ApplicationReport state = yarn.getApplicationReport(ApplicationId.fromString(wish.application));
            if (hasEnded(state)) {
                throw new IOException(wish.application + " has ended: " + state.getDiagnostics());
            }
            List<String> workers = new ArrayList<>();
            String report = folder.report(wish.application);
            for (String line : report.split("\n")) {
                if (line.startsWith("worker ")) {
                    workers.add(line.substring(line.lastIndexOf(' ') + 1));
                } else if (line.startsWith("! ") && told.add(line)) {
                    System.err.println(line.substring(2));
                }
            }
            Plan plan = settings.coordinators == 0 ? null : folder.plan();
            // No job may be submitted before the plan says that the cluster exists.
            boolean isFounded = settings.coordinators == 0 || plan != null && plan.clusterId() != null;
            if (isFounded && state.getYarnApplicationState() == YarnApplicationState.RUNNING && workers.size() == wish.workers) {
                // Until its recovery the new cluster has an identity of its own.
                View view = binary.look(settings, plan != null && plan.isRecovering() ? Plan.founding(plan.hosts) : plan);
                if (view.leader != null && view.busySlots.keySet().containsAll(workers)) {
                    return;
                }
            }
        }
        throw new IOException("no leader with " + wish.workers + " workers answers after " + timeoutS + " s. "
                + wish.application + " goes on trying; see `holdfast-yarn status`, or end it with `holdfast-yarn stop`");
    }

    private void status() throws IOException, YarnException, InterruptedException {
        Wish wish = running();
        ApplicationReport state = yarn.getApplicationReport(ApplicationId.fromString(wish.application));
        System.out.println(wish.application + " " + state.getYarnApplicationState() + ", master's attempt "
                + (state.getCurrentApplicationAttemptId() == null ? 0 : state.getCurrentApplicationAttemptId().getAttemptId())
                + " on " + state.getHost());
        if (state.getYarnApplicationState() != YarnApplicationState.RUNNING) {
            System.out.println("! " + state.getDiagnostics().trim());
        }
        System.out.print(folder.report(wish.application));
        View view = binary.look(settings, printVariables());
        if (view.leader == null) {
            throw new IOException("no leader answers; a majority of the coordinators must be up" + view.complaints);
        }
        System.out.print("\n" + binary.call("status", "--rest", view.leader));
    }

    private void env() throws IOException, YarnException {
        running();
        printVariables();
    }

    private Plan printVariables() throws IOException {
        Plan plan = settings.coordinators == 0 ? null : folder.plan();
        System.out.println("export HOLDFAST_REST=" + String.join(",", settings.rest(plan)));
        if (credentials != null) {
            System.out.println("export HOLDFAST_TOKEN_FILE=" + quoted(Keys.local(credentials, Keys.ADMIN)));
            System.out.println("# The certificate authority for curl and Flink's clients: " + Keys.local(credentials, Keys.AUTHORITY));
        }
        return plan;
    }

    /** For a shell. */
    private static String quoted(Path file) {
        String text = file.toString();
        return text.matches("[\\w./-]+") ? text : "'" + text.replace("'", "'\\''") + "'";
    }

    private void scale(int workers) throws IOException, YarnException, InterruptedException {
        Wish before = running();
        if (before.stops) {
            throw new IOException(before.application + " is stopping; start the cluster again when it has ended");
        }
        Wish wish = new Wish(before.version + 1, before.application, workers, false);
        folder.record(wish);
        await(wish);
        System.out.println("workers: " + workers);
    }

    private void stop() throws IOException, YarnException, InterruptedException {
        Wish wish = folder.wish();
        if (wish == null) {
            throw unknown();
        }
        if (isAlive(wish)) {
            folder.record(new Wish(wish.version + 1, wish.application, wish.workers, true));
        }
        for (long deadlineNs = deadlineNs(); isAlive(wish); Thread.sleep(POLL_MS)) {
            ApplicationId id = ApplicationId.fromString(wish.application);
            // Without a master nobody reads the wish.
            if (System.nanoTime() > deadlineNs || yarn.getApplicationReport(id).getYarnApplicationState() != YarnApplicationState.RUNNING
                    && isAlive(wish)) {
                System.err.println("no master has stopped the cluster, so YARN kills it");
                yarn.killApplication(id, "stopped by holdfast-yarn");
            }
        }
        folder.forget(wish.application);
        System.out.println("cluster '" + settings.cluster + "' is stopped");
    }

    /** Also connects to the application. */
    private Wish running() throws IOException, YarnException {
        Wish wish = folder.wish();
        if (wish == null) {
            throw unknown();
        }
        if (!isAlive(wish)) {
            throw new IOException("cluster '" + settings.cluster + "' does not run: " + wish.application
                    + " has ended. Start it with `holdfast-yarn start`");
        }
        connect(wish.application);
        return wish;
    }

    private IOException unknown() {
        return new IOException("cluster '" + settings.cluster + "' was never started from " + folder.path
                + "; check the user and 'yarn.staging-directory'");
    }

    private boolean isAlive(Wish wish) throws IOException, YarnException {
        try {
            return !hasEnded(yarn.getApplicationReport(ApplicationId.fromString(wish.application)));
        } catch (ApplicationNotFoundException e) {
            return false;
        }
    }

    private static boolean hasEnded(ApplicationReport state) {
        return EnumSet.of(YarnApplicationState.FINISHED, YarnApplicationState.FAILED, YarnApplicationState.KILLED)
                .contains(state.getYarnApplicationState());
    }

    private long deadlineNs() {
        return System.nanoTime() + timeoutS * 1_000_000_000;
    }
}
