import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.nio.file.StandardOpenOption;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.bucketassigners.BasePathBucketAssigner;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;

/**
 * A stateful Flink job with exactly-once output: {@code CountingJob OUTPUT_DIR EVENTS_FILE KEYS}.
 *
 * <p>It counts the numbers 0, 1, 2, ... by their remainder of KEYS, and commits a line "number,count" for each. Its subtasks
 * append their starts and completed checkpoints to EVENTS_FILE, which tests/kit/src/flink/job.rs reads.
 */
public class CountingJob {
  private static final int ROWS_PER_SECOND = 50;

  public static void main(String[] args) throws Exception {
    long keys = Long.parseLong(args[2]);
    DataGeneratorSource<Long> numbers =
        new DataGeneratorSource<>(number -> number, Long.MAX_VALUE, RateLimiterStrategy.perSecond(ROWS_PER_SECOND), Types.LONG);
    FileSink<String> files =
        FileSink.forRowFormat(new Path(args[0]), new SimpleStringEncoder<String>())
            .withBucketAssigner(new BasePathBucketAssigner<>())
            .withRollingPolicy(OnCheckpointRollingPolicy.build())
            .build();
    StreamExecutionEnvironment environment = StreamExecutionEnvironment.getExecutionEnvironment();
    environment
        .fromSource(numbers, WatermarkStrategy.noWatermarks(), "numbers")
        .setParallelism(1)
        .keyBy(number -> number % keys, Types.LONG)
        .map(new Count(args[1]))
        .sinkTo(files);
    environment.execute("counting");
  }

  private static class Count extends RichMapFunction<Long, String> implements CheckpointedFunction, CheckpointListener {
    private final String eventsFile;
    private transient ValueState<Long> count;
    private transient long restoredCheckpoint;
    private transient boolean hasStarted;

    Count(String eventsFile) {
      this.eventsFile = eventsFile;
    }

    @Override
    public void initializeState(FunctionInitializationContext context) {
      count = context.getKeyedStateStore().getState(new ValueStateDescriptor<>("count", Types.LONG));
      restoredCheckpoint = context.getRestoredCheckpointId().orElse(0);
    }

    @Override
    public String map(Long number) throws IOException {
      // A subtask runs only once a row has reached it.
      if (!hasStarted) {
        hasStarted = true;
        report("started", restoredCheckpoint);
      }
      Long before = count.value();
      count.update(before == null ? 1 : before + 1);
      return number + "," + count.value();
    }

    @Override
    public void snapshotState(FunctionSnapshotContext context) {}

    @Override
    public void notifyCheckpointComplete(long checkpoint) throws IOException {
      report("completed", checkpoint);
    }

    /** One write in append mode, so that the lines of several TaskManagers do not mix. */
    private void report(String kind, long checkpoint) throws IOException {
      String line =
          String.format(
              "{\"kind\":\"%s\",\"subtask\":%d,\"checkpoint\":%d,\"unix_ms\":%d}\n",
              kind, getRuntimeContext().getTaskInfo().getIndexOfThisSubtask(), checkpoint, System.currentTimeMillis());
      Files.writeString(Paths.get(eventsFile), line, StandardOpenOption.APPEND);
    }
  }
}
