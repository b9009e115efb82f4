import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.management.JMX;
import javax.management.MBeanServerConnection;
import javax.management.ObjectName;
import javax.management.remote.JMXConnector;
import javax.management.remote.JMXConnectorFactory;
import javax.management.remote.JMXServiceURL;
import javax.rmi.ssl.SslRMIClientSocketFactory;

/** The parts of a backup and a restore that nodetool lacks. They run against this node, over JMX. */
public class Admin {
    private static final String STORAGE = "org.apache.cassandra.db:type=StorageService";
    /** The roles that belong to an installation, and not to its backups. */
    private static final Set<String> OWN_ROLES = Set.of("admin", "cassandra");
    private static final Pattern HEADER = Pattern.compile("-- Cassandra (\\d+\\.\\d+)\\S* (\\S+)\n");
    private static final Pattern QUOTED_OR_END = Pattern.compile("(?s)'[^']*'|\"[^\"]*\"|\\$\\$.*?\\$\\$|;");

    private static MBeanServerConnection server;
    private static Node.CqlMBean cql;

    public static void main(String[] arguments) {
        try {
            if (arguments[0].equals("write-keystore")) {
                writeKeystore();
                return;
            }
            connect();
            switch (arguments[0]) {
                case "schema-version": print(List.of(schemaVersion(Integer.parseInt(arguments[1])))); break;
                case "save-schema": saveSchema(arguments[1]); break;
                case "save-roles": saveRoles(); break;
                case "load-schema": loadSchema(Integer.parseInt(arguments[1]), arguments[2].equals("overwrite")); break;
                case "load-tables": loadTables(new File(arguments[1]).getAbsoluteFile()); break;
                case "load-roles": statements(input()).forEach(Admin::execute); break;
                default: throw new IllegalArgumentException("unknown command " + arguments[0]);
            }
        } catch (Exception error) {
            System.err.println(error instanceof IllegalStateException ? error.getMessage() : error);
            System.exit(1);
        }
    }

    /** Converts the node's PEM files for JMX, which reads only keystores. */
    private static void writeKeystore() throws Exception {
        CertificateFactory factory = CertificateFactory.getInstance("X.509");
        String[] parts = Files.readString(Path.of("node.pem")).split("-----[A-Z ]+-----");
        PKCS8EncodedKeySpec key = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(parts[1]));
        byte[] own = Base64.getMimeDecoder().decode(parts[3]);
        Certificate[] chain = {factory.generateCertificate(new ByteArrayInputStream(own))};
        char[] password = System.getProperty("javax.net.ssl.keyStorePassword").toCharArray();
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        store.setKeyEntry("node", KeyFactory.getInstance("EC").generatePrivate(key), password, chain);
        store.setCertificateEntry("ca", factory.generateCertificate(Files.newInputStream(Path.of("ca.pem"))));
        try (OutputStream file = Files.newOutputStream(Path.of("jmx.p12"))) {
            store.store(file, password);
        }
    }

    private static void connect() throws Exception {
        Map<String, Object> settings = new HashMap<>();
        settings.put(JMXConnector.CREDENTIALS, Files.readString(Path.of("jmx.password")).strip().split(" "));
        if (Boolean.getBoolean("ssl.enable")) {
            settings.put("com.sun.jndi.rmi.factory.socket", new SslRMIClientSocketFactory());
        }
        String url = "service:jmx:rmi:///jndi/rmi://" + System.getenv("HOST") + ":" + System.getenv("PORT_JMX") + "/jmxrmi";
        server = JMXConnectorFactory.connect(new JMXServiceURL(url), settings).getMBeanServerConnection();
        cql = JMX.newMBeanProxy(server, new ObjectName("proffer:type=Cql"), Node.CqlMBean.class);
    }

    /** Returns the schema's version once the given number of nodes, and no other, agree on it. */
    private static String schemaVersion(int nodes) throws Exception {
        for (int attempt = 0; ; attempt++) {
            List<String> down = attribute(STORAGE, "UnreachableNodesWithPort");
            require(down.isEmpty(), "all nodes must be up, but these are down: " + down);
            Map<String, List<String>> versions = attribute("org.apache.cassandra.db:type=StorageProxy", "SchemaVersionsWithPort");
            String version = attribute(STORAGE, "SchemaVersion");
            if (versions.size() == 1 && versions.getOrDefault(version, List.of()).size() == nodes) {
                return version;
            }
            require(attempt < 120, "expected " + nodes + " nodes with one schema version, but found " + versions);
            Thread.sleep(1000);
        }
    }

    private static void saveSchema(String version) throws Exception {
        List<String> statements = cql.query("DESCRIBE SCHEMA WITH INTERNALS", "create_statement");
        require(version.equals(attribute(STORAGE, "SchemaVersion")), "the schema changed during the snapshots; repeat the backup");
        for (String statement : statements) {
            require(!statement.startsWith("/*"), "Cassandra cannot export the schema of this table:\n" + statement);
        }
        print(List.of(header()));
        print(statements);
    }

    private static void saveRoles() throws Exception {
        List<String> statements = new ArrayList<>();
        for (String table : tables("system_auth")) {
            for (String row : cql.query("SELECT JSON * FROM system_auth." + table, "[json]")) {
                if (OWN_ROLES.stream().noneMatch(role -> row.startsWith("{\"role\": \"" + role + "\""))) {
                    statements.add("INSERT INTO system_auth." + table + " JSON " + literal(row) + ";");
                }
            }
        }
        print(statements);
    }

    private static void loadSchema(int nodes, boolean overwrite) throws Exception {
        String schema = input();
        Matcher theirs = HEADER.matcher(schema), ours = HEADER.matcher(header() + "\n");
        require(theirs.lookingAt() && ours.lookingAt(), "schema.cql has no header");
        boolean isReadable = Double.parseDouble(theirs.group(1)) <= Double.parseDouble(ours.group(1));
        require(isReadable && theirs.group(2).equals(ours.group(2)),
                "the backup needs Cassandra " + theirs.group(1) + " or later with " + theirs.group(2));
        schemaVersion(nodes);

        List<String> keyspaces = attribute(STORAGE, "Keyspaces");
        keyspaces.removeIf(name -> name.matches("system(_(auth|distributed|schema|traces))?"));
        List<String> roles = new ArrayList<>(cql.query("SELECT role FROM system_auth.roles", "role"));
        roles.removeAll(OWN_ROLES);
        require(overwrite || keyspaces.isEmpty() && roles.isEmpty(), "the installation has the keyspaces " + keyspaces
                + " and the roles " + roles + "; to drop them, add --set overwrite=true");
        deleteRoles();
        // Newer cells and tombstones would hide the restored ones. New table ids keep old hints and commit logs out.
        keyspaces.forEach(name -> execute("DROP KEYSPACE \"" + name + "\""));
        schemaVersion(nodes);
        for (String statement : statements(schema.substring(theirs.end()))) {
            boolean hasId = statement.startsWith("CREATE TABLE") || statement.startsWith("CREATE MATERIALIZED VIEW");
            execute(hasId ? statement.replaceFirst("WITH ID = [0-9a-f-]{36}", "WITH ID = " + UUID.randomUUID()) : statement);
        }
        schemaVersion(nodes);
    }

    private static void deleteRoles() {
        for (String table : tables("system_auth")) {
            String key = cql.query("SELECT column_name FROM system_schema.columns WHERE keyspace_name = 'system_auth'"
                    + " AND table_name = " + literal(table) + " AND kind = 'partition_key' ALLOW FILTERING", "column_name").get(0);
            for (String value : cql.query("SELECT DISTINCT " + key + " FROM system_auth." + table, key)) {
                if (!key.equals("role") || !OWN_ROLES.contains(value)) {
                    execute("DELETE FROM system_auth." + table + " WHERE " + key + " = " + literal(value));
                }
            }
        }
    }

    /** Streams KEYSPACE/TABLE-ID/snapshots/TAG to the replicas. Unlike sstableloader, this allows different ports. */
    private static void loadTables(File directory) throws Exception {
        for (File keyspace : directory.listFiles()) {
            String views = "SELECT view_name FROM system_schema.views WHERE keyspace_name = " + literal(keyspace.getName());
            for (File source : keyspace.listFiles()) {
                String name = source.getName().split("-")[0];
                // Streaming a table fills its views and indexes.
                if (cql.query(views, "view_name").contains(name)) {
                    continue;
                }
                require(tables(keyspace.getName()).contains(name), "the schema has no table " + keyspace.getName() + "." + name);
                Path table = Files.move(new File(source, "snapshots").listFiles()[0].toPath(), keyspace.toPath().resolve(name));
                if (Arrays.stream(table.toFile().list()).anyMatch(file -> file.endsWith("-Data.db"))) {
                    print(List.of("streaming " + keyspace.getName() + "." + name));
                    server.invoke(new ObjectName(STORAGE), "bulkLoad", new Object[] {table.toString()}, new String[] {"java.lang.String"});
                }
            }
        }
    }

    private static String header() throws Exception {
        return "-- Cassandra " + attribute(STORAGE, "ReleaseVersion") + " " + attribute(STORAGE, "PartitionerName");
    }

    private static List<String> tables(String keyspace) {
        return cql.query("SELECT table_name FROM system_schema.tables WHERE keyspace_name = " + literal(keyspace), "table_name");
    }

    private static List<String> statements(String script) {
        List<String> statements = new ArrayList<>();
        int start = 0;
        for (Matcher token = QUOTED_OR_END.matcher(script); token.find(); ) {
            if (token.group().equals(";")) {
                statements.add(script.substring(start, token.end()).strip());
                start = token.end();
            }
        }
        require(script.substring(start).isBlank(), "the last statement is incomplete");
        return statements;
    }

    private static void execute(String statement) {
        cql.query(statement, "");
    }

    private static String literal(String text) {
        return "'" + text.replace("'", "''") + "'";
    }

    @SuppressWarnings("unchecked")
    private static <T> T attribute(String bean, String name) throws Exception {
        return (T) server.getAttribute(new ObjectName(bean), name);
    }

    private static String input() throws Exception {
        return new String(System.in.readAllBytes(), UTF_8);
    }

    private static void print(List<String> lines) throws Exception {
        for (String line : lines) {
            System.out.write((line + "\n").getBytes(UTF_8));
        }
        require(!System.out.checkError(), "failed to write the output");
    }

    private static void require(boolean condition, String message) {
        if (!condition) {
            throw new IllegalStateException(message);
        }
    }
}
