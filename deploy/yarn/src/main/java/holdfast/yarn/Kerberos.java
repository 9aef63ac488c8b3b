package holdfast.yarn;

import java.io.File;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FileUtil;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.DataOutputBuffer;
import org.apache.hadoop.security.Credentials;
import org.apache.hadoop.security.SecurityUtil;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.UserGroupInformation.AuthenticationMethod;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.security.token.TokenIdentifier;
import org.apache.hadoop.yarn.client.util.YarnClientUtils;
import org.apache.hadoop.yarn.security.AMRMTokenIdentifier;

/**
 * The Kerberos login of client and master, and the files and tokens that containers get.
 *
 * <p>Every process logs in with the keytab, so none depends on a token that expires, or on the master. Delegation tokens serve
 * only the NodeManagers, which download a container's files and upload its logs.
 */
final class Kerberos {
    private static final String KEYTAB = "security.kerberos.login.keytab";
    private static final String PRINCIPAL = "security.kerberos.login.principal";
    private static final String KRB5_CONF = "security.kerberos.krb5-conf.path";
    private static final String SHIPS_KEYTAB = "yarn.security.kerberos.ship-local-keytab";
    private static final String LOCALIZED_KEYTAB = "yarn.security.kerberos.localized-keytab-path";
    /** With it the ResourceManager replaces an application's token at the end of the token's lifetime. */
    private static final String REPLACES_TOKENS = "yarn.resourcemanager.proxy-user-privileges.enabled";
    /** They override the paths of the configuration, which are those of the client's machine. */
    private static final String KEYTAB_VARIABLE = "HOLDFAST_SECURITY__KERBEROS__LOGIN__KEYTAB";
    private static final String KRB5_CONF_VARIABLE = "HOLDFAST_SECURITY__KERBEROS__KRB5_CONF__PATH";
    private static final String KRB5_CONF_NAME = "krb5.conf";
    /** A token must last until a NodeManager has downloaded the container's files. */
    private static final long TOKEN_MS_MIN = 600_000;

    final long reloginMs;
    private final String principal;
    /** Null if the key is not set. */
    private final File keytab;
    private final File krb5Conf;
    private final boolean shipsKeytab;
    private final String localizedKeytab;
    /** What the master has given to containers last. */
    private Credentials issued = new Credentials();

    /** Relative paths are relative to the configuration file. */
    Kerberos(Settings settings, File config) {
        reloginMs = Math.max(1000, settings.millis("security.kerberos.relogin.period", 60_000, 1));
        principal = settings.get(PRINCIPAL);
        keytab = beside(config, settings.get(KEYTAB, ""));
        krb5Conf = beside(config, settings.get(KRB5_CONF, ""));
        shipsKeytab = settings.flag(SHIPS_KEYTAB, true);
        localizedKeytab = settings.get(LOCALIZED_KEYTAB, "krb5.keytab");
        if (shipsKeytab && !localizedKeytab.matches("\\w[\\w.-]*")) {
            throw new Refusal("'" + LOCALIZED_KEYTAB + "' must be a plain file name, not '" + localizedKeytab
                    + "'; for a keytab that the nodes have already, set '" + SHIPS_KEYTAB + ": false'");
        }
    }

    private static File beside(File config, String path) {
        return path.isEmpty() ? null : config.getAbsoluteFile().toPath().resolveSibling(path).normalize().toFile();
    }

    /** What the client ships, by its name in a container. */
    Map<String, File> files() {
        Map<String, File> files = new LinkedHashMap<>();
        if (keytab != null && shipsKeytab) {
            files.put(localizedKeytab, keytab);
        }
        if (krb5Conf != null) {
            files.put(KRB5_CONF_NAME, krb5Conf);
        }
        return files;
    }

    /** The variables with which a container finds those files. */
    Map<String, String> variables() {
        Map<String, String> variables = new HashMap<>();
        if (keytab != null) {
            variables.put(KEYTAB_VARIABLE, localizedKeytab);
        }
        if (krb5Conf != null) {
            variables.put(KRB5_CONF_VARIABLE, KRB5_CONF_NAME);
        }
        return variables;
    }

    /** Those variables in the master's own container. */
    static Map<String, String> inheritedVariables() {
        Map<String, String> variables = new HashMap<>(System.getenv());
        variables.keySet().retainAll(Arrays.asList(KEYTAB_VARIABLE, KRB5_CONF_VARIABLE));
        return variables;
    }

    /** Whether the master's own token ends with its maximum lifetime, as far as this node's yarn-site.xml shows. */
    static boolean masterTokenExpires(Configuration hadoop) {
        return SecurityUtil.getAuthenticationMethod(hadoop) != AuthenticationMethod.SIMPLE
                && !hadoop.getBoolean(REPLACES_TOKENS, false);
    }

    /** Refuses a cluster that would end at the master's first restart after seven days. A mounted folder needs no token. */
    static void checkMasterToken(Path folder, Configuration hadoop) {
        if (masterTokenExpires(hadoop) && !"file".equals(folder.toUri().getScheme())) {
            throw new Refusal("YARN could not restart the application master once its delegation token has expired, by default "
                    + "after seven days, and would end the cluster; set '" + REPLACES_TOKENS + "' to true in the yarn-site.xml "
                    + "of the ResourceManager, of the nodes and of this machine");
        }
    }

    /** Logs in if Hadoop asks for Kerberos. Call it before any other use of Hadoop, which reads krb5.conf only once. */
    void logIn(Configuration hadoop) throws IOException {
        if (krb5Conf != null) {
            System.setProperty("java.security.krb5.conf", krb5Conf.getPath());
        }
        // Hadoop otherwise logs in at most once a minute.
        hadoop.setLong("hadoop.kerberos.min.seconds.before.relogin", Math.min(60, reloginMs / 1000));
        try {
            UserGroupInformation.setConfiguration(hadoop);
        } catch (IllegalArgumentException e) {
            throw new Refusal("cannot set up Hadoop's authentication: " + e.getMessage() + "; check core-site.xml and '"
                    + KRB5_CONF + "'");
        }
        if (!UserGroupInformation.isSecurityEnabled()) {
            return;
        }
        if (keytab == null) {
            throw new Refusal("this Hadoop requires Kerberos; set '" + KEYTAB + "' and '" + PRINCIPAL
                    + "'. A ticket cache is not enough, because the cluster outlives its ticket");
        }
        Collection<Token<? extends TokenIdentifier>> given = UserGroupInformation.getCurrentUser().getTokens();
        try {
            UserGroupInformation.loginUserFromKeytab(principal, keytab.getPath());
        } catch (IOException e) {
            throw failedLogin(e);
        }
        // The master needs this one for its heartbeats. HDFS would prefer a delegation token to the keytab, until it expires.
        for (Token<? extends TokenIdentifier> token : given) {
            if (token.getKind().equals(AMRMTokenIdentifier.KIND_NAME)) {
                UserGroupInformation.getLoginUser().addToken(token);
            }
        }
    }

    /** Deletes the container's copy of the tokens that the login has read, because a job on this node could read it too. */
    static void deleteTokenFile() {
        String path = System.getenv(UserGroupInformation.HADOOP_TOKEN_FILE_LOCATION);
        if (path != null) {
            FileUtil.fullyDelete(new File(path));
        }
    }

    /** Logs in again if the ticket is near its end. */
    void relogin() throws IOException {
        try {
            UserGroupInformation.getLoginUser().checkTGTAndReloginFromKeytab();
        } catch (IOException e) {
            throw failedLogin(e);
        }
    }

    private IOException failedLogin(IOException e) {
        String reason = (e.getCause() == null ? e : e.getCause()).getMessage();
        return new IOException("Kerberos login as '" + principal + "' (keytab " + keytab + ") failed: " + reason
                + "; check that the KDC of krb5.conf is reachable, and with `kinit -kt` that the keytab has the principal's "
                + "current key", e);
    }

    /** The tokens for the master's container, which the ResourceManager renews. Null without Kerberos. */
    static ByteBuffer masterTokens(Path folder, Configuration hadoop) throws IOException {
        if (!UserGroupInformation.isSecurityEnabled()) {
            return null;
        }
        String renewer = YarnClientUtils.getRmPrincipal(hadoop);
        if (renewer == null || renewer.isEmpty()) {
            throw new Refusal("this Hadoop requires Kerberos, but yarn-site.xml has no 'yarn.resourcemanager.principal'");
        }
        return encode(fetch(renewer, folder, hadoop));
    }

    /** The tokens for a coordinator or a worker, renewed or replaced now. Null without Kerberos. Any thread may call it. */
    synchronized ByteBuffer containerTokens(Path folder, Configuration hadoop) throws IOException {
        if (!UserGroupInformation.isSecurityEnabled()) {
            return null;
        }
        if (!renew(hadoop)) {
            issued = fetch(UserGroupInformation.getLoginUser().getShortUserName(), folder, hadoop);
        }
        return encode(issued);
    }

    /** Whether the issued tokens last long enough afterwards. */
    private boolean renew(Configuration hadoop) throws InterruptedIOException {
        try {
            for (Token<? extends TokenIdentifier> token : issued.getAllTokens()) {
                if (token.isManaged() && token.renew(hadoop) < System.currentTimeMillis() + TOKEN_MS_MIN) {
                    return false;
                }
            }
            return issued.numberOfTokens() > 0;
        } catch (IOException e) {
            // The token has expired. Any other cause also fails the request for a new one.
            return false;
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new InterruptedIOException("interrupted while renewing a delegation token");
        }
    }

    /** Tokens for the cluster's folder, and for the default file system, which gets the logs. */
    private static Credentials fetch(String renewer, Path folder, Configuration hadoop) throws IOException {
        Credentials tokens = new Credentials();
        folder.getFileSystem(hadoop).addDelegationTokens(renewer, tokens);
        FileSystem.get(hadoop).addDelegationTokens(renewer, tokens);
        return tokens;
    }

    private static ByteBuffer encode(Credentials tokens) throws IOException {
        DataOutputBuffer bytes = new DataOutputBuffer();
        tokens.writeTokenStorageToStream(bytes);
        return ByteBuffer.wrap(Arrays.copyOf(bytes.getData(), bytes.getLength()));
    }
}
