import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import org.apache.hadoop.net.StandardSocketFactory;

/**
 * Connects from the address on which the DataNode listens.
 *
 * <p>The NameNode registers a DataNode under the source address of its connection, and Hadoop has no setting for that
 * address. On a host with several addresses, the kernel may choose another one.
 */
public final class BoundSocketFactory extends StandardSocketFactory {
    @Override
    public Socket createSocket() throws IOException {
        Socket socket = super.createSocket();
        try {
            socket.bind(new InetSocketAddress(System.getenv("BIND_ADDRESS"), 0));
        } catch (IOException error) {
            socket.close();
            throw error;
        }
        return socket;
    }
}
