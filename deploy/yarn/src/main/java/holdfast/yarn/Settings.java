package holdfast.yarn;

import java.time.Duration;
import java.time.format.DateTimeParseException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/**
 * What client and master read of holdfast.yaml. The binary parses and checks the file, and these are the lines that
 * `holdfast config check` prints. It prints a key of Flink's only if common/src/config/yarn.rs lists it.
 */
final class Settings {
    static final String PEERS = "high-availability.raft.peers";
    static final String DATA_DIR = "yarn.coordinator.data-dir";

    /** The defaults of the binary's own keys, as `key=value`. A test compares them with docs/reference/configuration.md. */
    static final String[] DEFAULTS = {
        "high-availability.type=standalone", "high-availability.cluster-id=holdfast", "jobmanager.rpc.port=6123",
        "rest.port=8081", "security.ssl.rest.enabled=false", "taskmanager.numberOfTaskSlots=1", "yarn.coordinators=3",
        "yarn.workers=3", "yarn.coordinator.replace-after=10 min",
    };

    private static final Pattern AMOUNT = Pattern.compile("(\\d{1,12})\\s*(\\D*)");

    private final Map<String, String> values = new HashMap<>();

    final String cluster;
    /** 0 if the coordinators run outside of YARN. */
    final int coordinators;
    final int rpcPort;
    final long replaceAfterMs;
    final long coordinatorMb;
    final long workerMb;
    final int workerCores;
    final long heartbeatMs;
    final long askingHeartbeatMs;
    /** Whether the application was started with a cluster key, which the file need not name. */
    private boolean hasKey;

    Settings(String lines) {
        for (String pair : DEFAULTS) {
            values.put(pair.split("=")[0], pair.split("=")[1]);
        }
        for (String line : lines.split("\n")) {
            String[] pair = line.split(": ", 2);
            if (pair.length == 2) {
                values.put(pair[0], pair[1]);
            }
        }
        cluster = get("high-availability.cluster-id");
        coordinators = get(PEERS) == null ? number("yarn.coordinators", 0) : 0;
        rpcPort = number("jobmanager.rpc.port", 0);
        replaceAfterMs = millis("yarn.coordinator.replace-after", 0, 1);
        coordinatorMb = megabytes("jobmanager.memory.process.size", 1600);
        workerMb = megabytes("taskmanager.memory.process.size", 1728);
        int cores = number("yarn.containers.vcores", -1);
        workerCores = cores > 0 ? cores : number("taskmanager.numberOfTaskSlots", 0);
        heartbeatMs = Math.max(50, millis("yarn.heartbeat.interval", 1000, 1000));
        askingHeartbeatMs = Math.max(50, millis("yarn.heartbeat.container-request-interval", 200, 1));

        if (!get("high-availability.type").equals("yarn")) {
            throw new Refusal("set 'high-availability.type: yarn'");
        }
        if (!cluster.matches("\\w[\\w.-]*")) {
            throw wrong("high-availability.cluster-id", "a name for folders, of letters, digits, '.', '_' and '-'");
        }
        if (get("execution.checkpointing.dir") == null) {
            throw new Refusal("set 'execution.checkpointing.dir' to storage that all nodes reach");
        }
        if (coordinators > 0 && !get(DATA_DIR, "").startsWith("/")) {
            throw new Refusal("set '" + DATA_DIR + "' to an absolute path that every node keeps, or name coordinators "
                    + "outside of YARN in '" + PEERS + "'");
        }
    }

    /** Null if the key is not set. */
    String get(String key) {
        return values.get(key);
    }

    String get(String key, String otherwise) {
        return values.getOrDefault(key, otherwise);
    }

    List<String> list(String key) {
        List<String> items = new ArrayList<>();
        for (String item : get(key, "").split("[,;]")) {
            if (!item.trim().isEmpty()) {
                items.add(item.trim());
            }
        }
        return items;
    }

    int number(String key, int otherwise) {
        try {
            return get(key) == null ? otherwise : Integer.parseInt(get(key));
        } catch (NumberFormatException e) {
            throw wrong(key, "a whole number");
        }
    }

    boolean flag(String key, boolean otherwise) {
        String text = get(key, String.valueOf(otherwise));
        if (!text.matches("(?i)true|false")) {
            throw wrong(key, "true or false");
        }
        return Boolean.parseBoolean(text);
    }

    /** A duration in Flink's notation. A bare number counts in units of {@code bareMs}. */
    long millis(String key, long otherwise, long bareMs) {
        String text = get(key, otherwise + " ms").toLowerCase(Locale.ROOT);
        Matcher amount = AMOUNT.matcher(text);
        if (amount.matches()) {
            String[] units = {"", "ms|milli(second)?s?", "s|sec(ond)?s?", "m|min(ute)?s?", "h|hours?", "d|days?"};
            long[] unitMs = {bareMs, 1, 1000, 60_000, 3_600_000, 86_400_000};
            for (int i = 0; i < units.length; i++) {
                if (amount.group(2).matches(units[i])) {
                    return Long.parseLong(amount.group(1)) * unitMs[i];
                }
            }
        }
        try {
            return Duration.parse(text).toMillis();
        } catch (DateTimeParseException e) {
            throw wrong(key, "a duration like 500 ms, 10 s or 5 min");
        }
    }

    private long megabytes(String key, long otherwise) {
        Matcher amount = AMOUNT.matcher(get(key, otherwise + "m").toLowerCase(Locale.ROOT));
        String[] units = {"|b|bytes", "kb?|kibibytes", "mb?|mebibytes", "gb?|gibibytes"};
        for (int i = 0; amount.matches() && i < units.length; i++) {
            long megabytes = (Long.parseLong(amount.group(1)) << (10 * i)) >> 20;
            if (amount.group(2).matches(units[i]) && megabytes > 0) {
                return megabytes;
            }
        }
        throw wrong(key, "a size like 1728m or 4 gb");
    }

    private Refusal wrong(String key, String expected) {
        return new Refusal("'" + key + "' must be " + expected + ", not '" + get(key) + "'");
    }

    /** Whether the file asks for its own certificates, or for no protection. */
    boolean choosesSecurity() {
        return flag("security.ssl.internal.enabled", false) || flag("security.ssl.rest.enabled", false)
                || flag("security.insecure", false);
    }

    /** From now on the URLs are those of a cluster with a key. */
    void useKey() {
        hasKey = true;
    }

    /** The URL of the coordinator on a node. */
    String rest(String host) {
        return scheme() + host + ":" + get("rest.port");
    }

    /** The URLs of all coordinators: those of the plan, which may be null, or those outside of YARN. */
    List<String> rest(Plan plan) {
        if (coordinators > 0) {
            Collection<String> hosts = plan == null ? new ArrayList<>() : plan.hosts.values();
            return hosts.stream().map(this::rest).collect(Collectors.toList());
        }
        List<String> urls = new ArrayList<>();
        for (String peer : list("high-availability.raft.rest-peers")) {
            urls.add(scheme() + peer.substring(peer.indexOf('@') + 1).trim());
        }
        if (urls.isEmpty()) {
            list(PEERS).forEach(peer -> urls.add(rest(peer.substring(peer.indexOf('@') + 1, peer.lastIndexOf(':')).trim())));
        }
        return urls;
    }

    private String scheme() {
        return hasKey || flag("security.ssl.rest.enabled", false) ? "https://" : "http://";
    }
}
