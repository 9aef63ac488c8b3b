package holdfast.yarn;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertThrows;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Collections;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.junit.Rule;
import org.junit.Test;
import org.junit.rules.TemporaryFolder;

/** The cluster's folder in a local directory. */
public class FolderTest {
    @Rule
    public final TemporaryFolder directory = new TemporaryFolder();

    private Folder folder() throws IOException {
        return new Folder(new Path(directory.getRoot().toURI()), new Configuration(false));
    }

    @Test
    public void ofTwoWritersOfAVersionTheFirstCounts() throws IOException {
        Folder folder = folder();
        assertNull(folder.plan());
        Plan first = Plan.founding(Collections.singletonMap(1, "a"));
        folder.record(first);
        folder.record(first.founded("one"));
        assertThrows(IOException.class, () -> folder.record(first.founded("other")));
        assertEquals("cluster one\ncoordinator 1 a\n", folder.plan().text());
    }

    @Test
    public void theFirstKeyStaysAndIsPrivate() throws IOException {
        Folder folder = folder();
        assertNull(folder.key());
        folder.recordKey("one");
        assertThrows(IOException.class, () -> folder.recordKey("other"));
        assertEquals("one", folder.key());
        assertEquals(PosixFilePermissions.fromString("rwx------"),
                Files.getPosixFilePermissions(directory.getRoot().toPath().resolve("keys")));
    }
}
