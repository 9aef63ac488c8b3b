import java.io.*;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.util.EnvironmentInformation;
import org.apache.flink.table.api.*;

/** Flink's client for a whole benchmark. Each input line is `version`, `cancel`, or a script that ends with one INSERT,
 * which is answered with the id of its job. */
public class Submitter {
  public static void main(String[] args) throws Exception {
    PrintStream answers = System.out;
    System.setOut(System.err);
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    JobClient job = null;
    try {
      for (String line; (line = input.readLine()) != null; ) {
        if (line.equals("version")) {
          answers.println('"' + EnvironmentInformation.getVersion() + '"');
          continue;
        }
        if (line.equals("cancel")) {
          job.cancel().get();
          answers.println("null");
          continue;
        }
        TableEnvironment table = TableEnvironment.create(GlobalConfiguration.loadConfiguration(args[0]));
        for (String statement : line.split(";")) {
          if (statement.strip().startsWith("SET ")) {
            String[] quoted = statement.split("'");
            table.getConfig().set(quoted[1], quoted[3]);
          } else {
            job = table.executeSql(statement).getJobClient().orElse(null);
          }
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
