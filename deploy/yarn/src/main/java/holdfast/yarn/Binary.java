package holdfast.yarn;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;

/** Runs `holdfast`. Every question to the cluster goes through it, so that TLS and tokens work as they do for people. */
final class Binary {
    private static final long LOOK_MS = 3000;
    private static final long COMMAND_MS = 100_000;
    private static final ObjectMapper JSON = new ObjectMapper();

    private final File program;
    private final File config;
    /** Null for a cluster without a key. */
    private File adminToken;

    Binary(File program, File config) {
        this.program = program.getAbsoluteFile();
        this.config = config.getAbsoluteFile();
    }

    /** Later commands use this token of the cluster key, and not the one of the environment. */
    void useToken(File file) {
        adminToken = file.getAbsoluteFile();
    }

    /** One run. */
    final class Run {
        private final Process process;
        private final FutureTask<String> out;
        private final FutureTask<String> err;
        private final long begunNs = System.nanoTime();
        private boolean isLate;

        private Run(ProcessBuilder builder) throws IOException {
            process = builder.start();
            process.getOutputStream().close();
            out = drain(process.getInputStream());
            err = drain(process.getErrorStream());
        }

        /** Whether it exits with 0 within so long of its start. Otherwise it is ended. */
        boolean succeeds(long withinMs) throws InterruptedException {
            if (!process.waitFor(begunNs + withinMs * 1_000_000 - System.nanoTime(), TimeUnit.NANOSECONDS)) {
                isLate = true;
                process.destroyForcibly().waitFor();
                return false;
            }
            return process.exitValue() == 0;
        }

        String out() throws IOException, InterruptedException {
            return text(out);
        }

        String err() throws IOException, InterruptedException {
            return isLate ? "no answer in time" : text(err);
        }
    }

    /** Only the file and these variables count: containers do not get this process's. What has no effect is told on stderr. */
    Settings settings(Map<String, String> variables, boolean tells) throws IOException, InterruptedException {
        ProcessBuilder builder = command("config", "check", "--config", config.getPath());
        builder.environment().keySet().removeIf(name -> name.startsWith("HOLDFAST_"));
        builder.environment().putAll(variables);
        Run run = new Run(builder);
        if (!run.succeeds(COMMAND_MS)) {
            throw new Refusal(run.err().trim());
        }
        Settings settings = new Settings(run.out());
        if (tells) {
            System.err.print(run.err());
        }
        return settings;
    }

    /** The output of a command against the cluster; its complaint as an exception. */
    String call(String... arguments) throws IOException, InterruptedException {
        Run run = new Run(command(arguments));
        if (!run.succeeds(COMMAND_MS)) {
            throw new IOException("holdfast " + String.join(" ", arguments) + ": " + run.err().trim());
        }
        return run.out();
    }

    /** Asks all coordinators at once. Another cluster that has their ports does not count. The plan may be null. */
    View look(Settings settings, Plan plan) throws IOException, InterruptedException {
        Map<String, Run> runs = new LinkedHashMap<>();
        for (String url : settings.rest(plan)) {
            runs.put(url, new Run(command("status", "--output", "json", "--rest", url)));
        }
        View view = new View();
        JsonNode best = null;
        for (Map.Entry<String, Run> run : runs.entrySet()) {
            if (!run.getValue().succeeds(LOOK_MS)) {
                view.complaints += "\n  " + run.getKey() + ": " + run.getValue().err().trim();
                continue;
            }
            JsonNode answer = JSON.readTree(run.getValue().out());
            String id = answer.path("cluster_id").textValue();
            String known = plan == null ? null : plan.clusterId();
            if (id != null && (!answer.path("cluster_name").asText().equals(settings.cluster)
                    || known != null && !known.equals(id))) {
                view.complaints += "\n  " + run.getKey() + ": another cluster answers";
                continue;
            }
            view.answering.add(run.getKey());
            boolean isLeaders = id != null && answer.path("leader").equals(answer.path("answered_by"));
            if (isLeaders && (best == null || answer.path("term").asLong() > best.path("term").asLong())) {
                best = answer;
                view.leader = run.getKey();
                view.clusterId = id;
            }
        }
        if (best == null) {
            return view;
        }
        for (JsonNode member : best.path("coordinators")) {
            view.members.put(member.path("id").asInt(), member.path("rpc").asText());
            if (!member.path("role").asText().equals("learner")) {
                view.voters.add(member.path("id").asInt());
            }
        }
        for (JsonNode worker : best.path("workers")) {
            if (worker.path("attached").asBoolean()) {
                int busy = worker.path("slots").asInt() - worker.path("free_slots").asInt();
                view.busySlots.put(worker.path("resource_id").asText(), busy);
            }
        }
        return view;
    }

    /** Relative paths of shipped files mean the same beside the configuration as in a container. */
    private ProcessBuilder command(String... arguments) {
        List<String> words = new ArrayList<>(Arrays.asList(arguments));
        words.add(0, program.getPath());
        ProcessBuilder builder = new ProcessBuilder(words).directory(config.getParentFile());
        builder.environment().putIfAbsent("HOLDFAST_CLIENT_CONFIG", config.getPath());
        for (String name : Arrays.asList("HOLDFAST_CLIENT_CONFIG", "HOLDFAST_TOKEN_FILE")) {
            builder.environment().computeIfPresent(name, (same, path) -> path.isEmpty() ? null : new File(path).getAbsolutePath());
        }
        if (adminToken != null) {
            builder.environment().remove("HOLDFAST_TOKEN");
            builder.environment().put("HOLDFAST_TOKEN_FILE", adminToken.getPath());
        }
        return builder;
    }

    private static FutureTask<String> drain(InputStream stream) {
        FutureTask<String> task = new FutureTask<>(() -> {
            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            byte[] buffer = new byte[4096];
            try (InputStream in = stream) {
                for (int count; (count = in.read(buffer)) >= 0; ) {
                    bytes.write(buffer, 0, count);
                }
            }
            return new String(bytes.toByteArray(), StandardCharsets.UTF_8);
        });
        Thread thread = new Thread(task, "output of holdfast");
        thread.setDaemon(true);
        thread.start();
        return task;
    }

    private String text(FutureTask<String> task) throws IOException, InterruptedException {
        try {
            return task.get();
        } catch (ExecutionException e) {
            throw new IOException("cannot read the output of " + program, e.getCause());
        }
    }
}
