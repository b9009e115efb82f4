import static org.apache.cassandra.db.ConsistencyLevel.ALL;
import static org.apache.cassandra.db.ConsistencyLevel.ONE;
import static org.apache.cassandra.db.ConsistencyLevel.QUORUM;

import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import javax.management.ObjectName;
import org.apache.cassandra.cql3.QueryProcessor;
import org.apache.cassandra.cql3.UntypedResultSet;
import org.apache.cassandra.db.ConsistencyLevel;
import org.apache.cassandra.db.Keyspace;
import org.apache.cassandra.service.CassandraDaemon;
import org.apache.cassandra.service.StorageService;
import org.mindrot.jbcrypt.BCrypt;

/** The main class of a node. It runs Cassandra, sets up the login, and writes the file `status` every second. */
public class Node {
    private static final Path PASSWORD = Path.of("admin.password");
    private static final boolean HAS_LOGIN = Files.exists(PASSWORD);

    /** CQL behind the JMX login, so that actions work whatever the CQL port requires. */
    public interface CqlMBean {
        /** Runs a statement at QUORUM, and returns a text column of its rows. */
        List<String> query(String statement, String column);
    }

    public static class Cql implements CqlMBean {
        public List<String> query(String statement, String column) {
            try {
                return column(statement, column, QUORUM);
            } catch (RuntimeException error) {
                // Not all of Cassandra's exceptions can be serialized.
                throw new IllegalStateException(error.toString());
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        ManagementFactory.getPlatformMBeanServer().registerMBean(new Cql(), new ObjectName("proffer:type=Cql"));
        if (HAS_LOGIN) {
            System.setProperty("cassandra.start_native_transport", "false");
        }
        CassandraDaemon.main(arguments);
        boolean isReplicated = !HAS_LOGIN, isSetUp = !HAS_LOGIN;
        while (true) {
            try {
                isReplicated = isReplicated || replicateLogins();
                if (!isSetUp) {
                    setUpLogin();
                    StorageService.instance.startNativeTransport();
                    isSetUp = true;
                }
                report(status());
            } catch (Exception error) {
                report((isReplicated && isSetUp ? "" : "failed to set up the login: ") + error);
            }
            Thread.sleep(1000);
        }
    }

    private static void report(String status) {
        try {
            Path next = Files.writeString(Path.of("status.next"), System.currentTimeMillis() / 1000 + " " + status + "\n");
            Files.move(next, Path.of("status"), StandardCopyOption.ATOMIC_MOVE);
        } catch (Exception error) {
            System.err.println("failed to write the status: " + error);
        }
    }

    private static String status() {
        if (!StorageService.instance.isNativeTransportRunning()) {
            return "the CQL port is closed";
        }
        if (!StorageService.instance.isGossipRunning()) {
            return "gossip is disabled";
        }
        int members = members().size();
        // A majority of two would make each restart of one node look like a failure of the other.
        int needed = members == 2 ? 1 : members / 2 + 1;
        if (HAS_LOGIN) {
            needed = Math.max(needed, loginReplicas() / 2 + 1);
        }
        int live = liveMembers();
        return live >= needed ? "ready" : "the node reaches " + live + " of the ring's " + members + " nodes, and needs " + needed;
    }

    private static void setUpLogin() throws Exception {
        // Cassandra writes its default password at the timestamp 0, and users write in microseconds. Seconds lie in
        // between, so a password that a user has changed stays.
        String timestamp = " USING TIMESTAMP " + System.currentTimeMillis() / 1000;
        String hash = BCrypt.hashpw(Files.readString(PASSWORD).strip(), BCrypt.gensalt());
        QueryProcessor.process("INSERT INTO system_auth.roles (role, is_superuser, can_login, salted_hash)"
                + " VALUES ('admin', true, true, '" + hash + "')" + timestamp, ONE);
        QueryProcessor.process("DELETE salted_hash FROM system_auth.roles" + timestamp + " WHERE role = 'cassandra'", ONE);
    }

    /**
     * Raises system_auth to three replicas as the ring grows. In steps of one, each quorum has a replica with data.
     * Returns false while a replica is missing.
     */
    private static boolean replicateLogins() {
        int members = members().size();
        if (liveMembers() < members || loginReplicas() > members) {
            return false;
        }
        int target = Math.min(3, Math.min(members, Integer.parseInt(System.getenv("NODES"))));
        String datacenter = column("SELECT data_center FROM system.local", "data_center", ONE).get(0);
        String tables = "SELECT table_name FROM system_schema.tables WHERE keyspace_name = 'system_auth'";
        while (true) {
            // A read at ALL repairs every replica before it returns.
            for (String table : column(tables, "table_name", ONE)) {
                QueryProcessor.process("SELECT * FROM system_auth." + table, ALL).forEach(row -> {});
            }
            if (loginReplicas() >= target) {
                return true;
            }
            QueryProcessor.process("ALTER KEYSPACE system_auth WITH replication = {'class': 'NetworkTopologyStrategy', '"
                    + datacenter.replace("'", "''") + "': " + (loginReplicas() + 1) + "}", ONE);
        }
    }

    private static int loginReplicas() {
        return Keyspace.open("system_auth").getReplicationStrategy().getReplicationFactor().allReplicas;
    }

    private static Set<String> members() {
        Set<String> members = new HashSet<>(StorageService.instance.getTokenToEndpointWithPortMap().values());
        members.removeAll(StorageService.instance.getJoiningNodesWithPort());
        return members;
    }

    private static int liveMembers() {
        Set<String> members = members();
        members.retainAll(StorageService.instance.getLiveNodesWithPort());
        return members.size();
    }

    private static List<String> column(String statement, String column, ConsistencyLevel level) {
        UntypedResultSet rows = QueryProcessor.process(statement, level);
        if (rows == null) {
            return List.of();
        }
        List<String> values = new ArrayList<>();
        rows.forEach(row -> values.add(row.getString(column)));
        return values;
    }
}
