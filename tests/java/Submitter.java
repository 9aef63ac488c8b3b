import java.io.*;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.table.api.*;

/** Submits SQL to Flink. Each input line is a script that ends with one INSERT or one statement set. The answer is the job's id. */
public class Submitter {
  public static void main(String[] args) throws Exception {
    PrintStream answers = System.out;
    System.setOut(System.err);
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    try {
      for (String line; (line = input.readLine()) != null; ) {
        TableEnvironment table = TableEnvironment.create(GlobalConfiguration.loadConfiguration());
        String[] parts = line.split("(?=EXECUTE STATEMENT SET)");
        JobClient job = null;
        for (String statement : parts[0].strip().split(";")) {
          if (statement.strip().startsWith("SET ")) {
            String[] quoted = statement.split("'");
            table.getConfig().set(quoted[1], quoted[3]);
          } else {
            job = table.executeSql(statement).getJobClient().orElse(null);
          }
        }
        if (parts.length > 1) {
          job = table.executeSql(parts[1]).getJobClient().orElseThrow();
        }
        answers.println("\"" + job.getJobID() + '"');
      }
    } catch (Throwable failure) {
      // Flink's threads would keep the process alive.
      failure.printStackTrace();
      System.exit(1);
    }
  }
}
