package holdfast.yarn;

import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.TreeMap;
import org.apache.hadoop.fs.FileUtil;

/**
 * The cluster key, the files that `holdfast key create` derives from it, and which process gets which file.
 *
 * <p>The files keep their names everywhere. A worker recognises a key by the suffix, also in YARN's cache for another container.
 */
final class Keys {
    static final String KEY_FILE = "security.key-file";
    /** Overrides the path of the configuration, which is that of the client's machine. */
    static final String KEY_FILE_VARIABLE = "HOLDFAST_SECURITY__KEY_FILE";
    /** Among the shipped files. */
    static final String DIRECTORY = "holdfast-keys";
    static final String CLUSTER = DIRECTORY + "/join.token";
    static final String WORKER = DIRECTORY + "/worker.token";
    static final String ADMIN = DIRECTORY + "/admin.token";
    static final String READ_ONLY = DIRECTORY + "/read-only.token";
    static final String AUTHORITY = DIRECTORY + "/ca.pem";

    private final Settings settings;
    private final Binary binary;
    private final Folder folder;
    /** Null if the settings name no key. */
    private final Path given;

    /** A relative path is relative to the configuration file. */
    Keys(Settings settings, File config, Binary binary, Folder folder) {
        this.settings = settings;
        this.binary = binary;
        this.folder = folder;
        String path = settings.get(KEY_FILE, "");
        given = path.isEmpty() ? null : config.toPath().resolveSibling(path).normalize();
    }

    /** The shipped files without any key but {@code own}. */
    static <T> Map<String, T> withOnly(String own, Map<String, T> files) {
        Map<String, T> kept = new HashMap<>(files);
        kept.keySet().removeIf(name -> name.startsWith(DIRECTORY + "/") && !name.equals(own));
        return kept;
    }

    /** Refuses a given key that is missing, or that the workers would get among the other files. */
    void check(Collection<File> shipped) throws IOException {
        if (given == null) {
            return;
        }
        if (!Files.isRegularFile(given) || !read(given).contains("holdfast-cluster-")) {
            throw new Refusal("'" + KEY_FILE + "' names " + given + ", which is not a cluster key; name the join.token of the "
                    + "coordinators, or of `holdfast key create DIR`");
        }
        for (File file : shipped) {
            if (given.toRealPath().startsWith(file.toPath().toRealPath())) {
                throw new Refusal("'yarn.ship-files' would give the cluster key " + given + " to every worker; move the key out "
                        + "of the shipped files, because holdfast-yarn ships it to the coordinators by itself");
            }
        }
    }

    /** The texts of the key files to ship, by name. Empty for a cluster without a key. */
    Map<String, String> prepare() throws IOException, InterruptedException {
        if (given != null) {
            return derive(read(given), given.toString());
        }
        if (settings.choosesSecurity()) {
            return new TreeMap<>();
        }
        if (settings.coordinators == 0) {
            // The coordinators would not have a new key. Without one, workers still attach on loopback and during an upgrade.
            System.err.println("warning: the workers get no key; set '" + KEY_FILE + "' to the join.token of the coordinators");
            return new TreeMap<>();
        }
        String kept = folder.key();
        Map<String, String> files = derive(kept, folder.keyPath().toString());
        if (kept == null) {
            folder.recordKey(files.get(CLUSTER));
        }
        return files;
    }

    /** Generates a key if {@code key} is null. */
    private Map<String, String> derive(String key, String origin) throws IOException, InterruptedException {
        Path scratch = Files.createTempDirectory("holdfast-yarn-");
        try {
            Path directory = Files.createDirectory(scratch.resolve(DIRECTORY));
            if (key != null) {
                write(scratch.resolve(CLUSTER), key);
            }
            try {
                binary.call("key", "create", directory.toString());
            } catch (IOException e) {
                throw new IOException("cannot " + (key == null ? "create" : "use") + " the cluster key " + origin + ": "
                        + e.getMessage(), e);
            }
            Map<String, String> files = new TreeMap<>();
            for (String name : new String[] {CLUSTER, WORKER, ADMIN, READ_ONLY, AUTHORITY}) {
                files.put(name, read(scratch.resolve(name)));
            }
            if (settings.coordinators == 0) {
                files.remove(CLUSTER);
            }
            return files;
        } finally {
            FileUtil.fullyDelete(scratch.toFile());
        }
    }

    /** Copies the REST tokens and the authority to this user's machine. Answers their directory, or null without a key. */
    Path fetch(String application) throws IOException {
        if (folder.shippedText(application, ADMIN) == null) {
            return null;
        }
        String base = System.getenv().getOrDefault("XDG_CONFIG_HOME", "");
        String home = System.getenv().getOrDefault("HOME", System.getProperty("user.home"));
        // Clusters on different Hadoops may have the same name.
        String name = String.format("%s-%08x", settings.cluster, folder.path.toString().hashCode());
        Path directory = Paths.get(base.isEmpty() ? home + "/.config" : base, "holdfast", "yarn", name).toAbsolutePath();
        Map<String, String> texts = new HashMap<>();
        for (String file : new String[] {ADMIN, READ_ONLY, AUTHORITY}) {
            texts.put(file, folder.shippedText(application, file));
        }
        try {
            Files.createDirectories(directory, PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rwx------")));
            for (Map.Entry<String, String> text : texts.entrySet()) {
                write(local(directory, text.getKey()), text.getValue());
            }
        } catch (IOException e) {
            throw new IOException("cannot write the cluster's tokens to " + directory + ": " + e + "; set XDG_CONFIG_HOME to a "
                    + "directory of this user", e);
        }
        return directory;
    }

    /** A file in the directory of {@link #fetch}. */
    static Path local(Path directory, String name) {
        return directory.resolve(Paths.get(name).getFileName());
    }

    private static String read(Path file) throws IOException {
        return new String(Files.readAllBytes(file), StandardCharsets.UTF_8);
    }

    /** With mode 600, and atomically, because a command may be reading the file. */
    private static void write(Path file, String text) throws IOException {
        Path draft = Files.createTempFile(file.getParent(), "draft-", ".token");
        Files.write(draft, text.getBytes(StandardCharsets.UTF_8));
        Files.move(draft, file, StandardCopyOption.ATOMIC_MOVE);
    }
}
