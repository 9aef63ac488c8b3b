package holdfast.yarn;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.List;
import org.junit.Test;

/** Flink's notations, refusals, and the defaults that the binary has too. */
public class SettingsTest {
    static final String LEAST = "high-availability.type: yarn\nexecution.checkpointing.dir: s3://b\nyarn.coordinator.data-dir: /d\n";

    @Test
    public void defaultsAreTheBinarys() throws IOException {
        List<String> rows = Files.readAllLines(Paths.get("../../docs/reference/configuration.md"));
        for (String pair : Settings.DEFAULTS) {
            String row = "\\| `" + pair.replace("=", "` \\| \\w+ \\| `") + "` .*";
            assertTrue(pair, rows.stream().anyMatch(line -> line.matches(row)));
        }
    }

    @Test
    public void notationsAreFlinks() {
        Settings settings = new Settings(LEAST + "taskmanager.memory.process.size: 4 GB\njobmanager.memory.process.size: 900m\n"
                + "yarn.heartbeat.interval: 5\nyarn.heartbeat.container-request-interval: 500\n"
                + "yarn.coordinator.replace-after: PT1H\nyarn.containers.vcores: -1\ntaskmanager.numberOfTaskSlots: 4");
        assertEquals(4096, settings.workerMb);
        assertEquals(900, settings.coordinatorMb);
        assertEquals(5000, settings.heartbeatMs);
        assertEquals(500, settings.askingHeartbeatMs);
        assertEquals(3_600_000, settings.replaceAfterMs);
        assertEquals(4, settings.workerCores);
    }

    @Test
    public void aRefusalNamesTheKey() {
        String[] wrongs = {
            "taskmanager.memory.process.size: 4", "yarn.heartbeat.interval: often", "yarn.containers.vcores: many",
            "high-availability.cluster-id: ../other", "yarn.coordinator.data-dir: data", "high-availability.type: standalone",
        };
        for (String wrong : wrongs) {
            String message = assertThrows(wrong, Refusal.class, () -> new Settings(LEAST + wrong)).getMessage();
            assertTrue(message, message.contains(wrong.split(":")[0]));
        }
    }

    @Test
    public void aListOfPeersLeavesOnlyWorkersToYarn() {
        Settings settings = new Settings(LEAST + "high-availability.raft.peers: 1@a:1, 2@[::1]:1");
        assertEquals(0, settings.coordinators);
        assertEquals("[http://a:8081, http://[::1]:8081]", settings.rest((Plan) null).toString());
    }
}
