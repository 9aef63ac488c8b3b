import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.io.FileReader;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Counts the changes that Debezium's embedded engine reads, as Connect records and without serialising them. Its argument is
 * a file of properties. Each input line is a number. When the count has reached it, the answer is the CPU-seconds so far.
 */
public class DebeziumCount {
    public static void main(String[] args) throws Exception {
        Properties properties = new Properties();
        properties.load(new FileReader(args[0]));
        AtomicLong count = new AtomicLong();
        var engine = DebeziumEngine.create(Connect.class).using(properties).using((success, message, error) -> {
            System.err.println(message);
            Runtime.getRuntime().halt(1);
        }).notifying((events, committer) -> {
            for (var event : events) {
                committer.markProcessed(event);
            }
            committer.markBatchFinished();
            count.addAndGet(events.size());
        }).build();
        new Thread(engine).start();
        for (var input = new java.util.Scanner(System.in); input.hasNextLong(); ) {
            for (long awaited = input.nextLong(); count.get() < awaited; ) {
                Thread.sleep(10);
            }
            System.out.println(ProcessHandle.current().info().totalCpuDuration().orElseThrow().toMillis() / 1e3);
        }
        Runtime.getRuntime().halt(0);
    }
}
