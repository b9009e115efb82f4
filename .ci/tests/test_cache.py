"""The cache of compiled dependencies."""

from sandbox import Sandbox

DEPENDENCIES = [".fingerprint/tokio-00aa/lib", "build/tokio-00aa/output", "deps/libtokio-00aa.rlib"]
OURS = [".fingerprint/proffer-tests-00bb/test", "deps/scenarios-00bb"]


class Cache(Sandbox):
    def save_and_clone(self):
        for path in DEPENDENCIES + OURS:
            self.write(f"target/debug/{path}")
        times = self.built_files()
        self.call(".ci/cache", "save")
        self.clone()
        return times

    def built_files(self):
        debug = self.root / "target/debug"
        return {str(path.relative_to(debug)): path.stat().st_mtime_ns for path in debug.rglob("*") if path.is_file()}

    def test_another_clone_gets_only_the_dependencies(self):
        times = self.save_and_clone()
        self.call(".ci/cache", "restore")
        self.assertEqual(self.built_files(), {path: times[path] for path in DEPENDENCIES})

    def test_a_damaged_archive_is_dropped(self):
        self.save_and_clone()
        [archive] = self.cache.glob("*.tar")
        archive.write_bytes(archive.read_bytes().replace(b"text", b"next"))
        self.call(".ci/cache", "restore")
        self.assertEqual(self.built_files(), {})
        self.assertFalse(archive.exists())

    def test_a_machine_without_a_cache_passes(self):
        lines = self.call(".ci/run", PROFFER_CACHE="/dev/null/cache", PREPARE=".ci/cache restore")
        self.assertEqual(lines[-1], "7 passed, 0 failed, 1 skipped")
