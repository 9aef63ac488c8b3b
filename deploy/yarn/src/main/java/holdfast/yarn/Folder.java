package holdfast.yarn;

import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FSError;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.LocalFileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.io.IOUtils;
import org.apache.hadoop.yarn.api.records.LocalResource;
import org.apache.hadoop.yarn.api.records.LocalResourceType;
import org.apache.hadoop.yarn.api.records.LocalResourceVisibility;
import org.apache.hadoop.yarn.api.records.URL;

/**
 * The cluster's folder in Hadoop's file system. It outlives applications, and client and master talk only through it.
 *
 * <pre>
 * plan-N, wish-N       the highest N counts; of two writers of the same N one fails
 * keys/join.token      the cluster key, unless the settings name one or need none
 * APPLICATION/files/   what containers get; each gets at most one of the keys
 * APPLICATION/report   the master's containers and problems
 * </pre>
 */
final class Folder {
    final Path path;
    private final FileSystem fs;

    Folder(Path path, Configuration hadoop) throws IOException {
        FileSystem found = path.getFileSystem(hadoop);
        // The wrapper of a mounted directory neither syncs nor renames its checksum files atomically.
        this.fs = found instanceof LocalFileSystem ? ((LocalFileSystem) found).getRaw() : found;
        this.path = fs.makeQualified(path);
    }

    static Folder of(Settings settings, Configuration hadoop) throws IOException {
        String staging = settings.get("yarn.staging-directory");
        Path base = staging == null ? FileSystem.get(hadoop).getHomeDirectory() : new Path(staging);
        return new Folder(new Path(base, ".holdfast/" + settings.cluster), hadoop);
    }

    /** Only its owner may enter, since the files hold keys and passwords. */
    void create() throws IOException {
        if (!fs.exists(path)) {
            fs.mkdirs(path);
            fs.setPermission(path, new FsPermission("700"));
        }
    }

    /** Keeps keys and a keytab private even in a folder that was created, or opened to others, by hand. Call it before shipping. */
    void restrict(String application) throws IOException {
        makePrivate(new Path(path, application + "/files"));
    }

    private void makePrivate(Path directory) throws IOException {
        fs.mkdirs(directory);
        fs.setPermission(directory, new FsPermission("700"));
    }

    Path keyPath() {
        return new Path(path, "keys/join.token");
    }

    /** Null until a start has generated the cluster key. */
    String key() throws IOException {
        return fs.exists(keyPath()) ? read(keyPath()) : null;
    }

    void recordKey(String text) throws IOException {
        makePrivate(keyPath().getParent());
        writeNew(keyPath(), text);
    }

    /** Null before the first coordinators are placed. */
    Plan plan() throws IOException {
        int version = newest("plan-");
        return version == 0 ? null : Plan.parse(version, read(new Path(path, "plan-" + version)));
    }

    /** Null before the first start. */
    Wish wish() throws IOException {
        int version = newest("wish-");
        return version == 0 ? null : Wish.parse(version, read(new Path(path, "wish-" + version)));
    }

    void record(Plan plan) throws IOException {
        writeNew(new Path(path, "plan-" + plan.version), plan.text());
    }

    void record(Wish wish) throws IOException {
        writeNew(new Path(path, "wish-" + wish.version), wish.text());
    }

    /** Empty before the master's first one, and while it writes. */
    String report(String application) throws IOException {
        try {
            return read(new Path(path, application + "/report"));
        } catch (FileNotFoundException e) {
            return "";
        }
    }

    void report(String application, String text) throws IOException {
        write(new Path(path, application + "/report"), text);
    }

    /** Copies a file or a directory, which containers then find under {@code name}. */
    void ship(String application, File from, String name) throws IOException {
        fs.copyFromLocalFile(new Path(from.toURI()), new Path(path, application + "/files/" + name));
    }

    void shipText(String application, String name, String text) throws IOException {
        write(new Path(path, application + "/files/" + name), text);
    }

    /** Null if the application has no such file. */
    String shippedText(String application, String name) throws IOException {
        Path file = new Path(path, application + "/files/" + name);
        return fs.exists(file) ? read(file) : null;
    }

    Map<String, LocalResource> shipped(String application) throws IOException {
        Map<String, LocalResource> resources = new HashMap<>();
        collect(new Path(path, application + "/files"), "", resources);
        return resources;
    }

    private void collect(Path directory, String prefix, Map<String, LocalResource> into) throws IOException {
        for (FileStatus file : fs.listStatus(directory)) {
            String name = prefix + file.getPath().getName();
            if (file.isDirectory()) {
                collect(file.getPath(), name + "/", into);
            } else {
                into.put(name, LocalResource.newInstance(URL.fromPath(file.getPath()), LocalResourceType.FILE,
                        LocalResourceVisibility.APPLICATION, file.getLen(), file.getModificationTime()));
            }
        }
    }

    void forget(String application) throws IOException {
        fs.delete(new Path(path, application), true);
    }

    private int newest(String prefix) throws IOException {
        int newest = 0;
        for (FileStatus file : fs.exists(path) ? fs.listStatus(path) : new FileStatus[0]) {
            String name = file.getPath().getName();
            if (name.matches(prefix + "\\d+")) {
                newest = Math.max(newest, Integer.parseInt(name.substring(prefix.length())));
            }
        }
        return newest;
    }

    private String read(Path file) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        IOUtils.copyBytes(fs.open(file), bytes, 4096, true);
        return new String(bytes.toByteArray(), StandardCharsets.UTF_8);
    }

    private void write(Path file, String text) throws IOException {
        try (FSDataOutputStream out = fs.create(file, true)) {
            out.write(text.getBytes(StandardCharsets.UTF_8));
            out.hsync();
        } catch (FSError e) {
            // How a mounted directory says that its disk is full.
            throw new IOException("cannot write " + file + ": " + e.getMessage(), e);
        }
    }

    /** The file appears whole or not at all. HDFS refuses to rename onto a file; elsewhere the look before has to do. */
    private void writeNew(Path file, String text) throws IOException {
        Path draft = new Path(file.getParent(), "draft-" + UUID.randomUUID());
        write(draft, text);
        if (fs.exists(file) || !fs.rename(draft, file)) {
            fs.delete(draft, false);
            throw new IOException("another client or master has written " + file + " meanwhile; try again");
        }
    }
}
