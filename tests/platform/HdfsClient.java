import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/** Hadoop's client with the settings of a file. Answers each line of standard input with "ok RESULT" or "error MESSAGE". */
public final class HdfsClient {
    private HdfsClient() {}

    public static void main(String[] arguments) throws IOException {
        Configuration settings = new Configuration();
        settings.addResource(new Path(arguments[0]));
        FileSystem hdfs = FileSystem.get(settings);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            try {
                System.out.println("ok " + run(hdfs, line.split(" ")));
            } catch (IOException error) {
                System.out.println("error " + error.toString().lines().findFirst().orElseThrow());
            }
        }
    }

    private static String run(FileSystem hdfs, String[] words) throws IOException {
        Path path = new Path(words[1]);
        switch (words[0]) {
            case "write":
                try (FSDataOutputStream file = hdfs.create(path, Short.parseShort(words[2]))) {
                    file.writeBytes(words[3]);
                }
                return "";
            case "read":
                try (FSDataInputStream file = hdfs.open(path)) {
                    return new String(file.readAllBytes(), StandardCharsets.UTF_8);
                }
            case "delete":
                return String.valueOf(hdfs.delete(path, true));
            default:
                throw new IllegalArgumentException(words[0]);
        }
    }
}
