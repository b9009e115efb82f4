package proffer.spark;

import java.io.IOException;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.Map;
import org.apache.commons.compress.archivers.tar.TarArchiveEntry;
import org.apache.commons.compress.archivers.tar.TarArchiveOutputStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.spark.util.DependencyUtils;
import org.apache.spark.util.Utils;

/** The local files that a driver in cluster mode needs, as a tar archive of its sandbox. */
final class Upload {
    /** The driver's working directory, which has the application's files. */
    static final String APPLICATION = "application";

    private final Map<String, Path> files = new LinkedHashMap<>();

    void add(String name, Path file) {
        if (!Files.isRegularFile(file) || !Files.isReadable(file)) {
            throw new IllegalArgumentException("cannot upload " + file + ": it is not a readable file");
        }
        var other = files.put(name, file);
        if (other != null && !other.equals(file)) {
            throw new IllegalArgumentException("cannot upload both " + other + " and " + file + ": rename one");
        }
    }

    /** Adds the file if the URI is on this machine, and returns the URI by which the driver finds it. */
    String addResource(String resource) {
        var uri = Utils.resolveURI(resource);
        if (!uri.getScheme().equals("file")) {
            return resource;
        }
        var file = Path.of(uri.getPath()).normalize();
        add(APPLICATION + "/" + file.getFileName(), file);
        return "./" + file.getFileName() + (uri.getFragment() == null ? "" : "#" + uri.getFragment());
    }

    /** Does the same for a comma-separated list, which may have glob patterns. */
    String addResources(String list) {
        var resources = new ArrayList<String>();
        for (var item : list.split(",")) {
            var pattern = item.strip();
            if (pattern.isEmpty()) {
                continue;
            }
            boolean local = Utils.resolveURI(pattern).getScheme().equals("file");
            for (var resource : (local ? DependencyUtils.resolveGlobPaths(pattern, new Configuration()) : pattern).split(",")) {
                resources.add(addResource(resource));
            }
        }
        return String.join(",", resources);
    }

    void writeTo(OutputStream output) throws IOException {
        var archive = new TarArchiveOutputStream(output, "UTF-8");
        archive.setLongFileMode(TarArchiveOutputStream.LONGFILE_POSIX);
        archive.setBigNumberMode(TarArchiveOutputStream.BIGNUMBER_POSIX);
        for (var file : files.entrySet()) {
            var entry = new TarArchiveEntry(file.getKey());
            entry.setSize(Files.size(file.getValue()));
            entry.setMode(Files.isExecutable(file.getValue()) ? 0755 : 0644);
            archive.putArchiveEntry(entry);
            Files.copy(file.getValue(), archive);
            archive.closeArchiveEntry();
        }
        archive.close();
    }
}
