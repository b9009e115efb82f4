import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.FileDescriptor;
import java.io.FileNotFoundException;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.util.EnumSet;
import org.apache.commons.compress.archivers.tar.TarArchiveEntry;
import org.apache.commons.compress.archivers.tar.TarArchiveInputStream;
import org.apache.commons.compress.archivers.tar.TarArchiveOutputStream;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.io.IOUtils;

/**
 * The files of HDFS as a tar archive: {@code create DIRECTORY} or {@code extract TEMPORARY_DIRECTORY}.
 *
 * <p>A directory follows its contents, so the root marks the end. The PAX comment of an entry has five lines: owner, group,
 * ACL, number of replicas and block size.
 */
public final class Archive {
    private static final int BUFFER_BYTES = 1 << 16;
    private static final String ROOT = "./";

    private final DistributedFileSystem hdfs = (DistributedFileSystem) FileSystem.get(new HdfsConfiguration());
    private long files;

    private Archive() throws IOException {}

    public static void main(String[] arguments) {
        try {
            Archive archive = new Archive();
            if (arguments[0].equals("create")) {
                archive.create(new Path(arguments[1]));
            } else {
                archive.extract(new Path(arguments[1]));
            }
            System.err.println("files copied: " + archive.files);
        } catch (IOException error) {
            System.err.println("failed to " + arguments[0] + " the archive: " + error);
            System.exit(1);
        }
    }

    private void create(Path root) throws IOException {
        OutputStream output = new BufferedOutputStream(new FileOutputStream(FileDescriptor.out), BUFFER_BYTES);
        TarArchiveOutputStream tar = new TarArchiveOutputStream(output, "UTF-8");
        tar.setLongFileMode(TarArchiveOutputStream.LONGFILE_POSIX);
        tar.setBigNumberMode(TarArchiveOutputStream.BIGNUMBER_POSIX);
        tar.setAddPaxHeadersForNonAsciiNames(true);
        addDirectory(tar, hdfs.getFileStatus(root), ROOT, !root.isRoot());
        tar.close();
    }

    private void addDirectory(TarArchiveOutputStream tar, FileStatus directory, String name, boolean isSnapshot) throws IOException {
        RemoteIterator<FileStatus> children = hdfs.listStatusIterator(directory.getPath());
        while (children.hasNext()) {
            FileStatus child = children.next();
            String childName = name + child.getPath().getName();
            try {
                if (!child.isDirectory()) {
                    addFile(tar, child, childName);
                } else if (!childName.equals(ROOT + ".proffer")) {
                    addDirectory(tar, child, childName + "/", isSnapshot);
                }
            } catch (FileNotFoundException deleted) {
                if (isSnapshot) {
                    throw deleted;
                }
            }
        }
        tar.putArchiveEntry(entry(directory, name));
        tar.closeArchiveEntry();
    }

    private void addFile(TarArchiveOutputStream tar, FileStatus file, String name) throws IOException {
        TarArchiveEntry entry = entry(file, name);
        entry.setSize(file.getLen());
        try (InputStream input = file.getLen() == 0 ? InputStream.nullInputStream() : hdfs.open(file.getPath())) {
            tar.putArchiveEntry(entry);
            try {
                IOUtils.copyBytes(input, tar, file.getLen(), false);
            } catch (IOException error) {
                throw new IOException(name.substring(1) + ": " + error, error);
            }
        }
        tar.closeArchiveEntry();
        files++;
    }

    private TarArchiveEntry entry(FileStatus status, String name) throws IOException {
        TarArchiveEntry entry = new TarArchiveEntry(name);
        entry.setMode(status.getPermission().toShort());
        entry.setModTime(status.getModificationTime());
        entry.setNames(status.getOwner(), status.getGroup());
        String acl = status.hasAcl() ? AclEntry.aclSpecToString(hdfs.getAclStatus(status.getPath()).getEntries()) : "";
        // An erasure-coded file reports one replica, which would leave its copy without redundancy.
        short replicas = status.isErasureCoded() ? hdfs.getDefaultReplication(status.getPath()) : status.getReplication();
        String layout = replicas + "\n" + status.getBlockSize();
        entry.addPaxHeader("comment", String.join("\n", status.getOwner(), status.getGroup(), acl, layout));
        return entry;
    }

    private void extract(Path temporary) throws IOException {
        hdfs.mkdirs(temporary);
        TarArchiveInputStream tar = new TarArchiveInputStream(new BufferedInputStream(System.in, BUFFER_BYTES), "UTF-8");
        for (TarArchiveEntry entry = tar.getNextEntry(); entry != null; entry = tar.getNextEntry()) {
            Path path = new Path(null, null, entry.getName().substring(1));
            String[] attributes = entry.getExtraPaxHeader("comment").split("\n");
            if (entry.isDirectory()) {
                hdfs.mkdirs(path);
                if (hdfs.getFileStatus(path).hasAcl()) {
                    hdfs.removeAcl(path);
                }
                setAttributes(path, entry, attributes);
            } else {
                // A file gets its name only when it is complete.
                Path partial = new Path(temporary, "partial");
                write(tar, partial, Short.parseShort(attributes[3]), Long.parseLong(attributes[4]));
                setAttributes(partial, entry, attributes);
                hdfs.mkdirs(path.getParent());
                hdfs.rename(partial, path, Options.Rename.OVERWRITE);
                files++;
            }
            if (entry.getName().equals(ROOT)) {
                System.in.transferTo(OutputStream.nullOutputStream());
                return;
            }
        }
        throw new IOException("it is incomplete");
    }

    private void write(InputStream input, Path path, short replicas, long blockBytes) throws IOException {
        // Otherwise this DataNode would get a replica of every block.
        EnumSet<CreateFlag> flags = EnumSet.of(CreateFlag.CREATE, CreateFlag.OVERWRITE, CreateFlag.NO_LOCAL_WRITE);
        try (OutputStream output = hdfs.create(path, FsPermission.getFileDefault(), flags, BUFFER_BYTES, replicas, blockBytes, null)) {
            input.transferTo(output);
        }
    }

    private void setAttributes(Path path, TarArchiveEntry entry, String[] attributes) throws IOException {
        FsPermission permission = new FsPermission((short) entry.getMode());
        hdfs.setOwner(path, attributes[0], attributes[1]);
        hdfs.setPermission(path, permission);
        if (!attributes[2].isEmpty()) {
            hdfs.modifyAclEntries(path, AclEntry.parseAclSpec(attributes[2], true));
            // The entries have changed the mask, which is the group's part of the mode.
            hdfs.setPermission(path, permission);
        }
        hdfs.setTimes(path, entry.getModTime().getTime(), -1);
    }
}
