package holdfast.yarn;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import java.io.File;
import java.util.TreeMap;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.junit.Test;

/** Which files containers get, and where they look for them. */
public class KerberosTest {
    private static final String LOGIN = "security.kerberos.login.keytab: secrets/a.keytab\nsecurity.kerberos.login.principal: a\n";
    private static final String ON_NODES = "yarn.security.kerberos.localized-keytab-path: /keys/a.keytab\n";

    private static Kerberos read(String lines) {
        return new Kerberos(new Settings(SettingsTest.LEAST + lines), new File("/conf/holdfast.yaml"));
    }

    @Test
    public void theKeytabAndKrb5ConfAreShippedAndOverrideTheClientsPaths() {
        Kerberos kerberos = read(LOGIN + "security.kerberos.krb5-conf.path: /etc/other.conf");
        assertEquals("{krb5.keytab=/conf/secrets/a.keytab, krb5.conf=/etc/other.conf}", kerberos.files().toString());
        assertEquals("{HOLDFAST_SECURITY__KERBEROS__KRB5_CONF__PATH=krb5.conf, "
                + "HOLDFAST_SECURITY__KERBEROS__LOGIN__KEYTAB=krb5.keytab}", new TreeMap<>(kerberos.variables()).toString());
        assertTrue(read("").files().isEmpty() && read("").variables().isEmpty());
    }

    @Test
    public void aKeytabThatTheNodesHaveIsNotShipped() {
        Kerberos kerberos = read(LOGIN + ON_NODES + "yarn.security.kerberos.ship-local-keytab: false");
        assertEquals("{}", kerberos.files().toString());
        assertEquals("{HOLDFAST_SECURITY__KERBEROS__LOGIN__KEYTAB=/keys/a.keytab}", kerberos.variables().toString());
    }

    @Test
    public void aStartIsRefusedOnlyIfTheMastersFilesNeedATokenThatExpires() {
        String key = "yarn.resourcemanager.proxy-user-privileges.enabled";
        Path folder = new Path("hdfs://prod/holdfast");
        Configuration hadoop = new Configuration(false);
        Kerberos.checkMasterToken(folder, hadoop);
        hadoop.set("hadoop.security.authentication", "kerberos");
        String message = assertThrows(Refusal.class, () -> Kerberos.checkMasterToken(folder, hadoop)).getMessage();
        assertTrue(message, message.contains(key));
        Kerberos.checkMasterToken(new Path("file:///shared/holdfast"), hadoop);
        hadoop.setBoolean(key, true);
        Kerberos.checkMasterToken(folder, hadoop);
    }

    @Test
    public void aRefusalNamesTheKey() {
        for (String wrong : new String[] {ON_NODES, "yarn.security.kerberos.ship-local-keytab: never"}) {
            String message = assertThrows(wrong, Refusal.class, () -> read(LOGIN + wrong)).getMessage();
            assertTrue(message, message.contains(wrong.split(":")[0]));
        }
    }
}
