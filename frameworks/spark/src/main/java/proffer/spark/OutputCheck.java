package proffer.spark;

import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.OutputStream;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.spark.SparkContext;
import org.apache.spark.internal.io.FileCommitProtocol;
import org.apache.spark.scheduler.ResultStage;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The warning about {@code file:} output outside the executors' volumes. Such a job can succeed and lose its files. */
final class OutputCheck {
    private static final Logger LOG = LoggerFactory.getLogger(OutputCheck.class);
    /** A streaming query may write to a new directory in each batch. */
    private static final int WARNINGS_MAX = 10;

    private final SparkContext context;
    private final List<Volume> volumes;
    private final Set<String> reported = new LinkedHashSet<>();

    OutputCheck(SparkContext context, List<Volume> volumes) {
        this.context = context;
        this.volumes = volumes;
    }

    synchronized void check(ResultStage stage) {
        if (reported.size() >= WARNINGS_MAX) {
            return;
        }
        try (var finder = new OutputFinder()) {
            finder.writeObject(stage.func());
            finder.writeObject(stage.rdd());
            finder.directories.forEach(this::check);
        } catch (IOException | RuntimeException | StackOverflowError error) {
            LOG.debug("Failed to find the output of stage {}", stage.id(), error);
        }
    }

    /** Logs the warning again at the end, where it is not buried in the log. */
    synchronized void repeatWarning() {
        if (!reported.isEmpty()) {
            warn(String.join(", ", reported));
        }
    }

    private void check(String directory) {
        var defaultFileSystem = FileSystem.getDefaultUri(context.hadoopConfiguration());
        var uri = new Path(directory).makeQualified(defaultFileSystem, new Path(System.getProperty("user.dir"))).toUri();
        var path = uri.getPath();
        boolean mounted = volumes.stream().anyMatch(volume -> volume.writable() && volume.contains(path));
        if ("file".equals(uri.getScheme()) && !mounted && reported.add("file:" + path)) {
            warn("file:" + path);
        }
    }

    private static void warn(String directories) {
        LOG.warn("Output to {} may be lost, even if the job succeeds: it is in no writable volume, and each executor has "
                + "its own /tmp, sandbox and image. Write to HDFS or S3, or to a directory that the driver and all agents "
                + "share, and set {}executor.volumes=DIRECTORY:rw", directories, Settings.PREFIX);
    }

    /**
     * A serializer that collects the directories of commit protocols. Spark reports no output paths, but the closures of
     * RDD, SQL and streaming writers all carry such a protocol, with a field {@code path}.
     */
    private static final class OutputFinder extends ObjectOutputStream {
        final List<String> directories = new ArrayList<>();

        OutputFinder() throws IOException {
            super(OutputStream.nullOutputStream());
            enableReplaceObject(true);
        }

        @Override
        protected Object replaceObject(Object object) {
            if (!(object instanceof FileCommitProtocol)) {
                return object;
            }
            for (Class<?> type = object.getClass(); type != null; type = type.getSuperclass()) {
                try {
                    var field = type.getDeclaredField("path");
                    field.setAccessible(true);
                    if (field.get(object) instanceof String directory && !directory.isEmpty()) {
                        directories.add(directory);
                    }
                } catch (ReflectiveOperationException absent) {
                    LOG.trace("{} has no path", type);
                }
            }
            return object;
        }
    }
}
