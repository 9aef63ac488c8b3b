package example;

import java.io.File;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.flink.table.functions.FunctionContext;
import org.apache.flink.table.functions.ScalarFunction;

/** Functions that throw, exit, hang and leak. example_functions.py has the same ones in Python. */
public final class Faulty {
  private static final List<byte[]> LEAKED = new ArrayList<>();

  private Faulty() {}

  private static void misbehave(String mishap) throws InterruptedException {
    switch (mishap) {
      case "throw":
        throw new IllegalStateException("thrown on purpose");
      case "exit":
        Runtime.getRuntime().halt(7);
        break;
      case "hang":
        Thread.sleep(Long.MAX_VALUE);
        break;
      case "leak":
        while (true) {
          byte[] block = new byte[1 << 20];
          Arrays.fill(block, (byte) 1);
          LEAKED.add(block);
        }
      default:
        throw new IllegalArgumentException(mishap);
    }
  }

  /** Has the named mishap in every call. */
  public static class Broken extends ScalarFunction {
    public String eval(String mishap) throws InterruptedException {
      misbehave(mishap);
      return mishap;
    }
  }

  /** Has the mishap that its last row has named when it is closed. */
  public static class Flushing extends ScalarFunction {
    private String last;

    public String eval(String mishap) {
      last = mishap;
      return mishap;
    }

    @Override
    public void close() throws InterruptedException {
      if (last != null) {
        misbehave(last);
      }
    }
  }

  /** Returns its argument. It has one mishap for each file such as "java-exit" in the job parameter "mishaps", a directory. */
  public static class Unreliable extends ScalarFunction {
    private transient File directory;

    @Override
    public void open(FunctionContext context) {
      directory = new File(context.getJobParameter("mishaps", "mishaps"));
    }

    public Long eval(Long number) throws InterruptedException {
      for (String mishap : List.of("throw", "exit", "hang")) {
        // Only one subtask succeeds in deleting the file.
        if (new File(directory, "java-" + mishap).delete()) {
          misbehave(mishap);
        }
      }
      return number;
    }
  }
}
