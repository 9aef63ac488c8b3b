import java.io.BufferedReader;
import java.io.File;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.stream.Collectors;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FileUtil;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.SafeModeAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.apache.hadoop.hdfs.MiniDFSNNTopology;

/**
 * An HDFS in the working directory, with the site files on the class path: {@code MiniHdfs NAMESERVICE FIRST_PORT}.
 *
 * <p>A line of input is a command, with tabs between its words. Its answer is {"Ok": [TEXT...]} or {"Err": TEXT}. At the
 * end of the input the program removes its working directory.
 */
public class MiniHdfs {
    private final MiniDFSCluster cluster;
    private final DistributedFileSystem files;
    private final List<MiniDFSCluster.DataNodeProperties> stopped = new ArrayList<>();
    private int active = 0;

    MiniHdfs(String nameservice, int port) throws IOException {
        Configuration server = new HdfsConfiguration();
        server.setBoolean("ignore.secure.ports.for.testing", true);
        server.set("hadoop.security.group.mapping", "org.apache.hadoop.security.NullGroupsMapping");
        server.setInt("dfs.heartbeat.interval", 1);
        // A NameNode that starts again does not wait for blocks that were deleted in the meantime.
        server.setFloat("dfs.namenode.safemode.threshold-pct", 0);
        var namenodes = new MiniDFSNNTopology.NSConf(nameservice)
                .addNN(new MiniDFSNNTopology.NNConf("nn1").setIpcPort(port))
                .addNN(new MiniDFSNNTopology.NNConf("nn2").setIpcPort(port + 1));
        cluster = new MiniDFSCluster.Builder(server, new File("dfs").getAbsoluteFile())
                .nnTopology(new MiniDFSNNTopology().addNameservice(namenodes))
                .numDataNodes(server.getInt("test.datanodes", 1))
                .build();
        cluster.waitActive();
        cluster.transitionToActive(active);
        Configuration client = new HdfsConfiguration();
        client.setInt("dfs.client.failover.sleep.base.millis", 50);
        client.setInt("dfs.client.failover.sleep.max.millis", 500);
        // Other users may add to the directories that a test has filled.
        client.set("fs.permissions.umask-mode", "000");
        files = (DistributedFileSystem) FileSystem.newInstance(client);
    }

    List<String> run(String[] words) throws Exception {
        // Hadoop's client would wait for a failover, which cannot be asked for meanwhile.
        if (!words[0].matches("active|demote|failover|crash|.*-datanodes?") && !cluster.getNameNode(active).isActiveState()) {
            throw new IllegalStateException("no NameNode is active");
        }
        List<String> answer = new ArrayList<>();
        switch (words[0]) {
            case "active" -> answer.add(Integer.toString(active));
            case "demote" -> cluster.transitionToStandby(active);
            case "failover" -> {
                cluster.transitionToStandby(active);
                promoteOther();
            }
            case "crash" -> {
                cluster.shutdownNameNode(active);
                promoteOther();
                cluster.restartNameNode(1 - active, true);
            }
            case "stop-datanode" -> stopped.add(cluster.stopDataNode(0));
            case "restart-datanodes" -> {
                while (!stopped.isEmpty()) {
                    cluster.restartDataNode(stopped.remove(0), true);
                }
            }
            case "under-replicated" -> answer.add(Long.toString(cluster.getNamesystem(active).getLowRedundancyBlocks()));
            case "replication" -> answer.add(Short.toString(files.getFileStatus(new Path(words[1])).getReplication()));
            case "safemode" -> files.setSafeMode(words[1].equals("true") ? SafeModeAction.ENTER : SafeModeAction.LEAVE, true);
            case "mkdir" -> {
                Path path = new Path(words[1]);
                files.mkdirs(path);
                files.setOwner(path, words[2], null);
                files.setPermission(path, new FsPermission(Short.parseShort(words[3], 8)));
            }
            case "list" -> list(new Path(words[1]), answer);
            case "get" -> {
                try (var in = files.open(new Path(words[1]))) {
                    answer.add(Base64.getEncoder().encodeToString(in.readAllBytes()));
                }
            }
            case "put" -> put(new Path(words[1]), Base64.getDecoder().decode(words[2]));
            case "delete" -> files.delete(new Path(words[1]), false);
            default -> throw new IllegalArgumentException("unknown command");
        }
        return answer;
    }

    private void promoteOther() throws IOException {
        active = 1 - active;
        cluster.transitionToActive(active);
    }

    private void list(Path directory, List<String> found) throws IOException {
        try {
            for (FileStatus entry : files.listStatus(directory)) {
                if (entry.isDirectory()) {
                    list(entry.getPath(), found);
                } else {
                    found.add(entry.getLen() + " " + entry.getPath().toUri().getPath());
                }
            }
        } catch (FileNotFoundException missing) {
            // As on an object store, a missing directory is an empty one.
        }
    }

    private void put(Path path, byte[] content) throws IOException {
        Path temporary = new Path("/.upload");
        try (var out = files.create(temporary, true)) {
            out.write(content);
        }
        files.mkdirs(path.getParent());
        files.rename(temporary, path, Options.Rename.OVERWRITE);
    }

    private static String quote(String text) {
        return '"' + text.replace("\\", "\\\\").replace("\"", "\\\"").replaceAll("\\p{Cntrl}", " ") + '"';
    }

    private void serve(PrintStream answers) throws IOException {
        var commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = commands.readLine()) != null; ) {
            try {
                var texts = run(line.split("\t", -1)).stream().map(MiniHdfs::quote);
                answers.println(texts.collect(Collectors.joining(",", "{\"Ok\":[", "]}")));
            } catch (Exception error) {
                error.printStackTrace();
                answers.println("{\"Err\":" + quote(error.toString()) + "}");
            }
        }
    }

    public static void main(String[] arguments) {
        PrintStream answers = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        System.setOut(System.err);
        try {
            new MiniHdfs(arguments[0], Integer.parseInt(arguments[1])).serve(answers);
            FileUtil.fullyDelete(new File("").getAbsoluteFile());
        } catch (Throwable error) {
            error.printStackTrace();
        }
        // Hadoop's threads would keep the JVM alive.
        Runtime.getRuntime().halt(0);
    }
}
