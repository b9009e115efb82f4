use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, StringArray};
use flate2::Compression;
use flate2::write::GzEncoder;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::batch::{DataType, Field, RecordBatch, Schema, SchemaRef};
use crate::connect::{
    ConnectError, Progress, ReadResult, Sink, SinkContext, Source, SourceContext, Split, Waker, open_sink, open_source,
};

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("n", DataType::Int64, false),
        Field::new("word", DataType::Utf8, true),
    ]))
}

fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

/// Reads a file source the way the dataflow does.
struct Reader {
    source: Box<dyn Source>,
    splits: BTreeMap<String, Option<Box<dyn Split>>>,
    positions: BTreeMap<String, Vec<u8>>,
    numbers: Vec<i64>,
    words: Vec<Option<String>>,
    rejected: Vec<String>,
}

impl Reader {
    fn new(pairs: &[(&str, &str)], positions: BTreeMap<String, Vec<u8>>) -> Reader {
        let context = SourceContext {
            index: 0,
            peers: 1,
            waker: Waker::none(),
        };
        let mut all = options(pairs);
        all.insert("connector".into(), "files".into());
        let mut source = open_source(&schema(), &all, &context).unwrap();
        source.begun(&positions.keys().map(String::as_str).collect::<Vec<_>>());
        let read: Vec<(&str, &[u8])> = positions
            .iter()
            .map(|(split, position)| (&**split, &**position))
            .collect();
        source.read_before(&read);
        Reader {
            source,
            splits: BTreeMap::new(),
            positions,
            numbers: Vec::new(),
            words: Vec::new(),
            rejected: Vec::new(),
        }
    }

    /// Reads all available rows.
    fn read(&mut self) -> Result<&[i64], ConnectError> {
        for name in self.source.discover()?.splits {
            if !self.splits.contains_key(&name) {
                let split = self.source.open(&name, self.positions.get(&name).map(|at| &**at))?;
                self.splits.insert(name, Some(split));
            }
        }
        for (name, reading) in &mut self.splits {
            while let Some(split) = reading {
                let mut intake = ReadResult::default();
                let progress = split.read(3, &mut intake)?;
                for batch in &intake.batches {
                    self.numbers
                        .extend(batch.column(0).as_primitive::<Int64Type>().values());
                    let words = batch.column(1).as_string::<i32>().iter();
                    self.words.extend(words.map(|word| word.map(str::to_owned)));
                }
                let told = |rejected: &crate::connect::Rejected| format!("{}: {}", rejected.reason, rejected.place);
                self.rejected.extend(intake.rejected.iter().map(told));
                self.positions.insert(name.clone(), split.position());
                match progress {
                    Progress::More => {}
                    Progress::Waiting => break,
                    Progress::End => *reading = None,
                }
            }
        }
        self.numbers.sort_unstable();
        Ok(&self.numbers)
    }
}

fn line(n: i64) -> String {
    format!("{{\"n\":{n}}}\n")
}

fn append(path: &Path, text: &str) {
    let mut file = File::options().append(true).create(true).open(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

#[test]
fn a_later_attempt_resumes_a_rotated_log_that_no_longer_matches() {
    let dir = tempfile::tempdir().unwrap();
    let (now, before) = (dir.path().join("a.log"), dir.path().join("a.log.1"));
    let path = format!("{}/*.log", dir.path().display());
    append(&now, &(line(1) + "{\"n\":"));
    let mut reader = Reader::new(&[("path", &path)], BTreeMap::new());
    assert_eq!(reader.read().unwrap(), [1]);
    append(&now, "2}\n");
    assert_eq!(reader.read().unwrap(), [1, 2]);
    append(&now, "{\"n\"");
    fs::rename(&now, &before).unwrap();
    append(&before, &format!(":3}}\n{}", line(4)));
    append(&now, &line(5));
    let mut later = Reader::new(&[("path", &path)], reader.positions.clone());
    assert_eq!(later.read().unwrap(), [3, 4, 5]);
    // A reader that had the log open reads the same rows, and the new file after its next listing.
    assert_eq!(reader.read().unwrap()[..4], [1, 2, 3, 4]);
}

#[test]
fn a_renamed_file_is_closed_after_ten_idle_seconds() {
    let dir = tempfile::tempdir().unwrap();
    let [stays, goes, gone] = ["a.log", "b.log", "b.old"].map(|name| dir.path().join(name));
    append(&stays, &line(1));
    append(&goes, &line(2));
    let path = format!("{}/*.log", dir.path().display());
    let mut reader = Reader::new(&[("path", &path)], BTreeMap::new());
    assert_eq!(reader.read().unwrap(), [1, 2]);
    fs::rename(&goes, &gone).unwrap();
    let grown = std::time::Instant::now();
    append(&gone, &line(3));
    while reader.splits.values().flatten().count() == 2 {
        assert!(grown.elapsed().as_secs() < 60, "it is kept open");
        std::thread::park_timeout(std::time::Duration::from_millis(50));
        reader.read().unwrap();
    }
    assert!(grown.elapsed().as_secs() >= 10);
    append(&gone, &line(4));
    append(&stays, &line(5));
    assert_eq!(reader.read().unwrap(), [1, 2, 3, 5]);
}

#[test]
fn a_truncated_log_is_read_from_its_start_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.log");
    append(&path, &(line(1) + "half a li"));
    let mut reader = Reader::new(&[("path", path.to_str().unwrap())], BTreeMap::new());
    reader.read().unwrap();
    File::create(&path).unwrap();
    reader.read().unwrap();
    append(&path, &line(2));
    assert_eq!(reader.read().unwrap(), [1, 2]);
    assert_eq!(
        reader.rejected,
        [format!(
            "incomplete line: the file was truncated: {}:8 (line 2)",
            path.display()
        )]
    );
}

/// Rotates a log like logrotate's `copytruncate`.
fn copy_and_truncate(log: &Path, copy: &Path) {
    fs::copy(log, copy).unwrap();
    File::options().write(true).truncate(true).open(log).unwrap();
}

#[test]
fn a_log_that_is_copied_and_truncated_is_read_once() {
    let dir = tempfile::tempdir().unwrap();
    let (log, copy) = (dir.path().join("a.log"), dir.path().join("a.log.1"));
    let pattern = format!("{}/a.log*", dir.path().display());
    append(&log, &(line(1) + &line(2)));
    let mut reader = Reader::new(&[("path", &pattern)], BTreeMap::new());
    assert_eq!(reader.read().unwrap(), [1, 2]);
    // The unread line exists only in the copy.
    append(&log, &line(3));
    copy_and_truncate(&log, &copy);
    append(&log, &line(4));
    read_until(&mut reader, &[1, 2, 3, 4]);
    append(&dir.path().join("a.log.x"), &line(5));
    read_until(&mut reader, &[1, 2, 3, 4, 5]);

    // The same while the job is stopped, with the log growing past its old length.
    let positions = reader.positions.clone();
    append(&log, &line(6));
    fs::rename(&copy, dir.path().join("a.log.2")).unwrap();
    copy_and_truncate(&log, &copy);
    append(&log, &(7..20).map(line).collect::<String>());
    let mut later = Reader::new(&[("path", &pattern)], positions);
    let ended = reader.splits.iter().filter(|(_, reading)| reading.is_none());
    later.splits.extend(ended.map(|(name, _)| (name.clone(), None)));
    read_until(&mut later, &(6..20).collect::<Vec<_>>());
    assert_eq!(later.rejected, [""; 0]);
    // A new job has read neither file.
    let mut other = Reader::new(&[("path", &pattern)], BTreeMap::new());
    assert_eq!(other.read().unwrap(), (1..20).collect::<Vec<_>>());
}

#[test]
fn a_copy_in_progress_is_awaited_and_a_similar_file_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let (log, copy) = (dir.path().join("a.csv"), dir.path().join("a.csv.1"));
    let pattern = format!("{}/*", dir.path().display());
    append(&log, "n,word\n1,a\n2,b\n");
    let mut reader = Reader::new(&[("path", &pattern), CSV[0], CSV[1]], BTreeMap::new());
    assert_eq!(reader.read().unwrap(), [1, 2]);
    append(&copy, "n,word\n1,a\n");
    append(&dir.path().join("a.csv.2"), "n,word\n3,c\n");
    read_until(&mut reader, &[1, 2, 3]);
    append(&copy, "2,b\n");
    File::create(&log).unwrap();
    append(&dir.path().join("a.csv.3"), "n,word\n4,d\n");
    read_until(&mut reader, &[1, 2, 3, 4]);
    append(&log, "n,word\n5,e\n");
    read_until(&mut reader, &[1, 2, 3, 4, 5]);
}

#[test]
fn a_log_that_was_truncated_and_is_longer_again_is_read_from_its_start() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("a.log");
    append(&log, &line(1));
    let pairs = [("path", log.to_str().unwrap())];
    let mut reader = Reader::new(&pairs, BTreeMap::new());
    assert_eq!(reader.read().unwrap(), [1]);
    let positions = reader.positions.clone();
    fs::write(&log, line(2) + &line(3)).unwrap();
    read_until(&mut reader, &[1, 2, 3]);
    read_until(&mut Reader::new(&pairs, positions), &[2, 3]);
}

#[test]
fn missing_input_is_reported_and_does_not_end_the_source() {
    let dir = tempfile::tempdir().unwrap();
    let inner = dir.path().join("in");
    let path = format!("{}/*", inner.display());
    let mut reader = Reader::new(&[("path", &path), ("bounded", "true")], BTreeMap::new());
    let told = reader.read().unwrap_err().to_string();
    assert_eq!(told, format!("directory {} does not exist yet", inner.display()));
    fs::create_dir(&inner).unwrap();
    let mut reader = Reader::new(&[("path", &path), ("bounded", "true")], BTreeMap::new());
    assert_eq!(
        reader.read().unwrap_err().to_string(),
        format!("no file matches {path} yet")
    );
    append(&inner.join("a"), line(7).trim_end());
    let mut reader = Reader::new(&[("path", &path), ("bounded", "true")], BTreeMap::new());
    assert_eq!(reader.read().unwrap(), [7]);
    assert!(reader.splits.values().all(Option::is_none), "it ended");

    fs::remove_file(inner.join("a")).unwrap();
    let split = reader.positions.keys().next().unwrap();
    let error = reader.source.open(split, None).err().unwrap().to_string();
    assert!(error.contains("/a no longer exists"), "{error}");
    let positions = reader.positions;
    let mut reader = Reader::new(&[("path", &path), ("bounded", "true")], positions.clone());
    let unnamed = format!("a file in {} no longer exists", inner.display());
    assert!(reader.read().unwrap_err().to_string().contains(&unnamed));
    let mut reader = Reader::new(&[("path", &path)], positions.clone());
    assert!(reader.read().unwrap().is_empty());
    fs::remove_dir(&inner).unwrap();
    let mut reader = Reader::new(&[("path", &path)], positions);
    assert!(reader.read().unwrap().is_empty());
    let gone = format!("directory {} no longer exists", inner.display());
    assert_eq!(reader.source.missing(), Some(gone));
}

#[test]
fn a_compressed_file_with_a_header_resumes_at_its_position() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.csv.gz");
    let mut compressed = GzEncoder::new(File::create(&path).unwrap(), Compression::fast());
    compressed.write_all(b"word;n\nno number;x\n").unwrap();
    (0..100).for_each(|n| writeln!(compressed, "\"two\nlines\";{n}").unwrap());
    compressed.finish().unwrap();
    let pairs = [
        ("path", path.to_str().unwrap()),
        ("format", "csv"),
        ("header", "true"),
        ("delimiter", ";"),
    ];
    let mut whole = Reader::new(&pairs, BTreeMap::new());
    let name = whole.source.discover().unwrap().splits.remove(0);
    let mut split = whole.source.open(&name, None).unwrap();
    let mut intake = ReadResult::default();
    assert_eq!(split.read(11, &mut intake).unwrap(), Progress::More);
    assert_eq!(intake.rejected[0].reason, "n: not a value of BIGINT");
    assert_eq!(intake.batches[0].num_rows(), 9);
    let mut later = Reader::new(&pairs, [(name, split.position())].into());
    assert_eq!(later.read().unwrap(), (9..100).collect::<Vec<_>>());
}

#[test]
fn many_files_are_read_without_keeping_what_was_read_ahead() {
    let dir = tempfile::tempdir().unwrap();
    for file in 0..40 {
        let lines: String = (0..10).map(|n| line(file * 10 + n)).collect();
        fs::write(dir.path().join(file.to_string()), lines).unwrap();
    }
    let path = format!("{}/**/*", dir.path().display());
    let mut reader = Reader::new(&[("path", &path), ("bounded", "true")], BTreeMap::new());
    assert_eq!(reader.read().unwrap(), (0..400).collect::<Vec<_>>());
}

fn sink(directory: &Path, attempt: u64, pairs: &[(&str, &str)]) -> Box<dyn Sink> {
    sink_of("a job", directory, attempt, pairs)
}

#[test]
fn jobs_of_one_name_remove_only_their_own_staged_files() {
    let dir = tempfile::tempdir().unwrap();
    let ids = ["clicks.0000000000000001", "clicks.0000000000000002", "clicks"];
    for id in &ids {
        sink_of(id, dir.path(), 1, &[]).write(&batch(&[1])).unwrap();
    }
    for (index, id) in ids.iter().rev().enumerate() {
        sink_of(id, dir.path(), 2, &[]).sweep().unwrap();
        assert_eq!(seen(dir.path()).1, 2 - index, "{id}");
    }
}

#[test]
fn files_have_the_uid_of_their_job_and_the_mode_of_their_sink() {
    use std::os::unix::fs::MetadataExt as _;
    for (mode, expected) in [("0600", (0o700, 0o600)), ("666", (0o777, 0o666))] {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("out");
        let mut sink = sink_of("clicks.00000000000000ff", &out, 1, &[("mode", mode)]);
        sink.write(&batch(&[1])).unwrap();
        let handle = sink.prepare(1).unwrap().unwrap();
        sink.commit(&handle).unwrap();
        let file = out.read_dir().unwrap().next().unwrap().unwrap();
        let name = file.file_name().into_string().unwrap();
        assert!(
            name.starts_with("clicks.out.") && name.ends_with(".0.0.00000000000000ff.json"),
            "{name}"
        );
        let bits = |path: &Path| path.metadata().unwrap().mode() & 0o777;
        assert_eq!((bits(&out), bits(&file.path())), expected);
    }
    for mode in ["0400", "0755", "4600", "rw"] {
        let wrong = options(&[("connector", "files"), ("path", "/out"), ("mode", mode)]);
        assert!(crate::connect::check_sink(&schema(), &wrong).is_err(), "{mode}");
    }
}

fn sink_of(job: &str, directory: &Path, attempt: u64, pairs: &[(&str, &str)]) -> Box<dyn Sink> {
    let context = SinkContext {
        job: job.to_owned(),
        attempt,
        sink: "out".to_owned(),
        index: 0,
        peers: 1,
        restored: 0,
    };
    let mut all = options(pairs);
    all.insert("connector".into(), "files".into());
    all.insert("path".into(), directory.to_str().unwrap().into());
    open_sink(&schema(), &all, &context).unwrap()
}

fn batch(numbers: &[i64]) -> RecordBatch {
    let words = StringArray::from_iter(numbers.iter().map(|n| (n % 2 == 0).then_some("even")));
    let columns: Vec<ArrayRef> = vec![Arc::new(Int64Array::from(numbers.to_vec())), Arc::new(words)];
    RecordBatch::try_new(schema(), columns).unwrap()
}

/// The visible rows, and the number of hidden files.
fn seen(directory: &Path) -> (Vec<String>, usize) {
    let (mut lines, mut hidden) = (Vec::new(), 0);
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().unwrap().is_dir() {
            let (more, others) = seen(&entry.path());
            lines.extend(more);
            hidden += others;
        } else if entry.file_name().as_encoded_bytes()[0] == b'.' {
            hidden += 1;
        } else {
            let text = fs::read_to_string(entry.path()).unwrap();
            lines.extend(text.lines().map(str::to_owned));
        }
    }
    lines.sort();
    (lines, hidden)
}

#[test]
fn only_committed_rows_become_visible() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("made/for/it");
    let csv = [("format", "csv"), ("null", "-")];
    let mut first = sink(&out, 1, &csv);
    first.write(&batch(&[1, 2])).unwrap();
    let one = first.prepare(1).unwrap().unwrap();
    first.write(&batch(&[3])).unwrap();
    let two = first.prepare(2).unwrap().unwrap();
    assert_eq!(first.prepare(3).unwrap(), None);
    first.write(&batch(&[4])).unwrap();
    assert_eq!(seen(&out), (vec![], 3));
    first.commit(&one).unwrap();
    assert_eq!(seen(&out), (vec!["1,-".into(), "2,even".into()], 2));

    let mut second = sink(&out, 2, &csv);
    for _ in 0..2 {
        second.commit(&one).unwrap();
        second.commit(&two).unwrap();
        second.sweep().unwrap();
        assert_eq!(seen(&out), (vec!["1,-".into(), "2,even".into(), "3,-".into()], 0));
    }
}

#[test]
fn a_multi_epoch_file_is_truncated_to_the_last_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let rolling = [("format", "csv"), ("roll_ms", "3600000"), ("partition_by", "word")];
    let mut first = sink(dir.path(), 1, &rolling);
    first.write(&batch(&[1, 2])).unwrap();
    let one = first.prepare(1).unwrap().unwrap();
    first.commit(&one).unwrap();
    first.write(&batch(&[3])).unwrap();
    let two = first.prepare(2).unwrap().unwrap();
    first.write(&batch(&[5])).unwrap();
    assert_eq!(seen(dir.path()), (vec![], 2));

    let mut second = sink(dir.path(), 2, &rolling);
    second.commit(&one).unwrap();
    second.commit(&two).unwrap();
    second.sweep().unwrap();
    // A replaced worker resumes after a pause.
    first.write(&batch(&[5])).unwrap();
    assert_eq!(seen(dir.path()), (vec!["1,".into(), "2,even".into(), "3,".into()], 0));
    second.write(&batch(&[5])).unwrap();
    second.end();
    let last = second.prepare(3).unwrap().unwrap();
    second.commit(&last).unwrap();
    assert_eq!(seen(dir.path()).0.len(), 4);
}

/// A small private file system.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new(size: &str) -> Option<Disk> {
        let dir = tempfile::tempdir().unwrap();
        let size = std::ffi::CString::new(format!("size={size}")).unwrap();
        let mounted = rustix::mount::mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), Some(&*size));
        mounted.ok().map(|()| Disk(dir))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0.path(), UnmountFlags::DETACH);
    }
}

#[test]
fn a_full_disk_is_waited_for_and_no_row_is_lost_or_doubled_by_it() {
    let Some(disk) = Disk::new("256k") else {
        return proffer_skip::skip!("no file system can be mounted here");
    };
    let (ballast, out) = (disk.0.path().join("ballast"), disk.0.path().join("out"));
    fs::write(&ballast, vec![0; 128 << 10]).unwrap();
    for format in ["csv", "parquet"] {
        let mut sink = sink(&out, 1, &[("format", format), ("partition_by", "word")]);
        let (mut written, mut refused) = (Vec::new(), None);
        let mut handles = Vec::new();
        while refused.is_none() {
            let numbers: Vec<_> = (0..1_000).map(|n| written.len() as i64 + n).collect();
            let done = sink.write(&batch(&numbers)).map(|()| written.extend(&numbers));
            match done.and_then(|()| sink.prepare(1)) {
                Ok(handle) => handles.extend(handle),
                Err(error) => refused = Some((error, numbers)),
            }
        }
        let (error, numbers) = refused.unwrap();
        assert!(matches!(error, ConnectError::Again { .. }), "{error}");
        fs::remove_file(&ballast).unwrap();
        if written.last() != numbers.last() {
            sink.write(&batch(&numbers)).unwrap();
            written.extend(&numbers);
        }
        handles.extend(sink.prepare(1).unwrap());
        handles.iter().for_each(|handle| sink.commit(handle).unwrap());
        let path = format!("{}/**/*.{format}", out.display());
        let mut reader = Reader::new(
            &[("path", &path), ("format", format), ("bounded", "true")],
            BTreeMap::new(),
        );
        assert!(reader.read().unwrap() == written, "{format}");
        fs::remove_dir_all(&out).unwrap();
        fs::write(&ballast, vec![0; 128 << 10]).unwrap();
    }
}

#[test]
fn parquet_round_trips_and_other_content_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let mut sink = sink(dir.path(), 1, &[("format", "parquet")]);
    sink.write(&batch(&(0..3_000).collect::<Vec<_>>())).unwrap();
    sink.write(&batch(&(3_000..9_000).collect::<Vec<_>>())).unwrap();
    let handle = sink.prepare(1).unwrap().unwrap();
    sink.commit(&handle).unwrap();
    let path = format!("{}/*.parquet", dir.path().display());
    let pairs = [("path", &*path), ("format", "parquet"), ("bounded", "true")];
    let mut whole = Reader::new(&pairs, BTreeMap::new());
    let name = whole.source.discover().unwrap().splits.remove(0);
    let mut split = whole.source.open(&name, None).unwrap();
    let mut intake = ReadResult::default();
    split.read(10, &mut intake).unwrap();
    let read = intake.batches[0].num_rows();
    assert_eq!(intake.batches[0], batch(&(0..read as i64).collect::<Vec<_>>()));
    let mut later = Reader::new(&pairs, [(name, split.position())].into());
    assert_eq!(later.read().unwrap(), (read as i64..9_000).collect::<Vec<_>>());

    let written = fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
    let bytes = fs::read(&written).unwrap();
    for damage in 0..40 {
        let mut broken = bytes.clone();
        let at = crate::key::mix(damage) as usize % bytes.len();
        broken[at] ^= 0x55;
        broken.truncate(bytes.len() - usize::from(damage % 4 == 0) * (at / 2));
        fs::write(&written, broken).unwrap();
        // The result does not matter, but it must not panic.
        let _ = Reader::new(&pairs, BTreeMap::new()).read().map(<[i64]>::len);
    }
}

/// Returns the rows of one file as JSON, and its rejections.
fn rows_of(path: &Path, pairs: &[(&str, &str)]) -> Result<(Vec<String>, Vec<String>), ConnectError> {
    let mut all = vec![("path", path.to_str().unwrap()), ("bounded", "true")];
    all.extend(pairs);
    let mut reader = Reader::new(&all, BTreeMap::new());
    reader.read()?;
    let rows = reader.numbers.iter().zip(&reader.words);
    let rows = rows.map(|(n, word)| format!("{n} {}", word.as_deref().unwrap_or("-")));
    Ok((rows.collect(), reader.rejected))
}

const CSV: [(&str, &str); 2] = [("format", "csv"), ("header", "true")];

#[test]
fn lines_that_end_with_carriage_returns_are_followed_and_continued_by_a_later_attempt() {
    for (format, first, second) in [
        (&CSV[..], "n,word\r1,\"a\rb\"\r", "2,c\r"),
        (&[], "{\"n\":1}\r{", "\"n\":2}\r"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let pairs = [&[("path", path.to_str().unwrap())], format].concat();
        append(&path, &first[..7]);
        let mut reader = Reader::new(&pairs, BTreeMap::new());
        assert!(reader.read().unwrap().is_empty());
        append(&path, &first[7..]);
        assert_eq!(reader.read().unwrap(), [1]);
        append(&path, second);
        assert_eq!(Reader::new(&pairs, reader.positions.clone()).read().unwrap(), [2]);
        assert_eq!(reader.read().unwrap(), [1, 2]);
    }
}

#[test]
fn a_carriage_return_within_lines_is_text_and_skipping_all_lines_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.csv");
    fs::write(&path, "1,a\rb\n2,c\n").unwrap();
    assert_eq!(rows_of(&path, &[("format", "csv")]).unwrap().0, ["1 a\rb", "2 c"]);
    let (_, rejected) = rows_of(&path, &[("format", "csv"), ("skip_rows", "3")]).unwrap();
    assert_eq!(rejected, [format!("skip_rows = 3 skips all lines: {}", path.display())]);
}

#[test]
fn a_stray_quote_loses_no_row_and_rejections_have_line_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipes.csv");
    fs::write(
        &path,
        "1,a\n2,5\" pipe\n3,b\n4,6\" hose\nx,\"two\nlines\"\n5,\"never closed\n6,c\n7,d\n",
    )
    .unwrap();
    let (rows, rejected) = rows_of(&path, &[("format", "csv")]).unwrap();
    assert_eq!(rows, ["1 a", "2 5\" pipe", "3 b", "4 6\" hose", "6 c", "7 d"]);
    let place = path.display();
    assert_eq!(
        rejected,
        [
            format!("n: not a value of BIGINT: {place}:28 (line 5)"),
            format!("invalid CSV: unclosed quote: {place}:42 (line 7)"),
        ]
    );
}

#[test]
fn files_are_read_as_other_programs_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("saved");
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { text.encode_utf16().flat_map(bytes).collect() };
    let (little, big) = (
        u16::to_le_bytes as fn(u16) -> [u8; 2],
        u16::to_be_bytes as fn(u16) -> [u8; 2],
    );
    let tabs = [("delimiter", "\\t"), CSV[0], CSV[1]];
    let western = [("encoding", "windows-1252"), CSV[0], CSV[1]];
    let titled = [("skip_rows", "2"), CSV[0], CSV[1]];
    for (bytes, options) in [
        (b"\xef\xbb\xbf{\"n\":1,\"word\":\"\xc3\xa4\"}\n".to_vec(), &[][..]),
        ("\u{feff}1,ä\r\n".into(), &CSV[..1]),
        ("\u{feff}\r\nWORD,N\r\nä,1\r\n".into(), &CSV),
        (b"word,n\n\xe4,1\n".to_vec(), &western),
        (utf16("\u{feff}n\tword\r\n1\tä\r\n", little), &tabs),
        (utf16("\u{feff}n\tword\r\n1\tä\r\n", big), &tabs),
        ("Words of 2026\n\nn,word\n1,ä\n".into(), &titled),
        ("[\n  {\"n\": 1,\n   \"word\": \"ä\"}\n]\n".into(), &[]),
    ] {
        fs::write(&path, &bytes).unwrap();
        let (rows, rejected) = rows_of(&path, options).unwrap();
        assert_eq!(
            (rows, rejected),
            (vec!["1 ä".to_owned()], vec![]),
            "{}",
            String::from_utf8_lossy(&bytes)
        );
    }
}

#[test]
fn a_mismatching_file_fails_only_a_bounded_job() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.csv");
    for (bytes, why) in [
        (
            &b"n;word\n1;a\n"[..],
            r#"expected the columns "n", "word", found "n;word""#,
        ),
        (
            b"Words of 2026\n",
            r#"expected the columns "n", "word", found "Words of 2026""#,
        ),
        (
            b"gr\xf6\xdfe,n\n1,1\n",
            "the header is not valid UTF-8: set the option `encoding`",
        ),
    ] {
        fs::write(&path, bytes).unwrap();
        let error = rows_of(&path, &CSV).unwrap_err();
        assert!(matches!(error, ConnectError::Hopeless { .. }), "{error}");
        let told = proffer_errors::with_causes(&error);
        assert_eq!(told, format!("{}: invalid header: {why}", path.display()));

        let followed = [("path", path.to_str().unwrap()), CSV[0], CSV[1]];
        let mut reader = Reader::new(&followed, BTreeMap::new());
        for _ in 0..2 {
            assert!(matches!(reader.read(), Err(ConnectError::Lost { .. })));
        }
        fs::write(&path, "n,word\n1,a\n").unwrap();
        assert_eq!(reader.read().unwrap(), [1]);
    }
    let error = rows_of(dir.path(), &CSV).unwrap_err();
    assert!(matches!(error, ConnectError::Hopeless { .. }), "{error}");
}

/// Reads until `expected` has arrived, because not every read lists the files.
fn read_until(reader: &mut Reader, expected: &[i64]) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while reader.read().unwrap() != expected {
        assert!(Instant::now() < deadline, "{:?}", reader.numbers);
        thread::yield_now();
    }
}

#[test]
fn a_missing_followed_file_is_reported_without_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.log");
    let mut reader = Reader::new(&[("path", path.to_str().unwrap())], BTreeMap::new());
    assert!(reader.read().unwrap().is_empty());
    let missing = format!("no file matches {} yet", path.display());
    assert_eq!(reader.source.missing(), Some(missing));
    append(&path, &line(1));
    read_until(&mut reader, &[1]);
    assert_eq!(reader.source.missing(), None);
}

#[test]
fn a_log_that_is_compressed_after_it_was_read_is_not_read_again() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let pattern = format!("{}/a.log*", dir.path().display());
    append(&at("a.log.1"), &(line(1) + &line(2)));
    append(&at("a.log"), &line(3));
    let mut reader = Reader::new(&[("path", &pattern)], BTreeMap::new());
    assert_eq!(reader.read().unwrap(), [1, 2, 3]);

    let pack = |from: &Path, to: &Path| {
        let compressed = File::create_new(to).unwrap();
        let mut encoder = GzEncoder::new(compressed, Compression::fast());
        encoder.write_all(&fs::read(from).unwrap()).unwrap();
        let compressed = encoder.finish().unwrap();
        compressed
            .set_modified(fs::metadata(from).unwrap().modified().unwrap())
            .unwrap();
    };
    pack(&at("a.log.1"), &at("a.log.1.gz"));
    // The other file shows when a listing has happened.
    append(&at("a.log.a"), &line(4));
    read_until(&mut reader, &[1, 2, 3, 4]);
    // Rotate again before the next listing.
    fs::remove_file(at("a.log.1")).unwrap();
    fs::rename(at("a.log.1.gz"), at("a.log.2.gz")).unwrap();
    append(&at("other"), &line(5));
    pack(&at("other"), &at("a.log.3.gz"));
    read_until(&mut reader, &[1, 2, 3, 4, 5]);
}

/// The position format from before line counts were stored.
#[test]
fn a_position_of_nine_bytes_is_still_good() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.log");
    append(&path, &(line(1) + &line(2) + "no\n"));
    let pairs = [("path", path.to_str().unwrap())];
    let split = Reader::new(&pairs, BTreeMap::new())
        .source
        .discover()
        .unwrap()
        .splits
        .remove(0);
    let mut reader = Reader::new(&pairs, [(split, vec![8, 0, 0, 0, 0, 0, 0, 0, 0])].into());
    assert_eq!(reader.read().unwrap(), [2]);
    assert_eq!(reader.rejected, [format!("not JSON: {}:16", path.display())]);
}

#[test]
fn parquet_is_read_however_it_is_compressed() {
    use parquet::basic::Compression as Codec;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.parquet");
    let numbers: Vec<_> = (0..300).collect();
    let written = |codec| {
        let properties = parquet::file::properties::WriterProperties::builder().set_compression(codec);
        let mut writer = parquet::arrow::ArrowWriter::try_new(Vec::new(), schema(), Some(properties.build())).unwrap();
        writer.write(&batch(&numbers)).unwrap();
        writer.into_inner().unwrap()
    };
    for (name, bytes) in [
        ("gzip", written(Codec::GZIP(Default::default()))),
        ("lz4", written(Codec::LZ4)),
        ("lz4 raw", written(Codec::LZ4_RAW)),
        ("brotli", written(Codec::BROTLI(Default::default()))),
        (
            "zstandard",
            include_bytes!("fixtures/zstandard-pages-1.parquet").to_vec(),
        ),
        (
            "zstandard, pages 2",
            include_bytes!("fixtures/zstandard-pages-2.parquet").to_vec(),
        ),
    ] {
        fs::write(&path, bytes).unwrap();
        let mut reader = Reader::new(
            &[
                ("path", path.to_str().unwrap()),
                ("format", "parquet"),
                ("bounded", "true"),
            ],
            BTreeMap::new(),
        );
        assert_eq!(reader.read().unwrap(), numbers, "{name}");
        let words = reader.words.iter().flatten().filter(|word| *word == "even");
        assert_eq!(words.count(), 150, "{name}");
    }
}

#[test]
fn a_file_that_came_just_before_the_end_is_found() {
    let dir = tempfile::tempdir().unwrap();
    // More files make listings less frequent.
    for n in 0..1_000 {
        File::create(dir.path().join(format!("{n}.json"))).unwrap();
    }
    let path = dir.path().join("*.json").display().to_string();
    let mut reader = Reader::new(&[("path", &path), ("format", "json")], BTreeMap::new());
    assert_eq!(reader.source.discover().unwrap().splits.len(), 1_000);
    File::create(dir.path().join("last.json")).unwrap();
    assert!(reader.source.prepare_last_look());
    assert_eq!(reader.source.discover().unwrap().splits.len(), 1_001);
}
