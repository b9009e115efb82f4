//! The actions that tests attach to failpoints, the named points at which a test can inject a fault. The syntax is
//! `name=action@hit`, with `;` between entries.
//!
//! The actions are `end` (kill the process with SIGKILL), `error(28)` (return this errno) and `wait(50)` (sleep for
//! this many milliseconds). `@hit` is a number: with `@3`, the action fires only the third time that the failpoint is
//! reached. Without `@hit` it fires every time.

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::{Failpoint, platform};

static REGISTRY: OnceLock<Registry> = OnceLock::new();

#[derive(Debug, Default)]
struct Registry {
    static_faults: Vec<Fault>,
    file: Option<PathBuf>,
    /// The file's last content, and the faults parsed from it.
    from_file: Mutex<(String, Vec<Fault>)>,
}

/// An action at a failpoint.
#[derive(Debug)]
struct Fault {
    failpoint: String,
    action: Action,
    /// The hit at which the action fires, or `None` for every hit.
    at_hit: Option<u64>,
    hits: AtomicU64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Kill,
    Error(i32),
    Sleep(Duration),
}

/// Arms the failpoints in `text` now, and those in `file` whenever that file exists. Can be called only once.
///
/// # Errors
/// The text is invalid, failpoints are already armed, or this build has none.
pub fn arm(text: &str, file: Option<PathBuf>) -> Result<(), String> {
    if !crate::ENABLED {
        return Err("a release build has no failpoints; build without `--release`".to_owned());
    }
    let registry = Registry {
        static_faults: parse_all(text)?,
        file,
        ..Registry::default()
    };
    REGISTRY
        .set(registry)
        .map_err(|_| "failpoints can be armed only once".to_owned())
}

pub(crate) fn reach(failpoint: Failpoint) -> io::Result<()> {
    let Some(registry) = REGISTRY.get() else { return Ok(()) };
    let action = triggered_action(&registry.static_faults, failpoint).or_else(|| registry.triggered_by_file(failpoint));
    match action {
        None => Ok(()),
        Some(Action::Kill) => {
            log(&format!("the process ends at {}", failpoint.0));
            platform::kill_own_process()
        }
        Some(Action::Error(number)) => {
            log(&format!("error {number} at {}", failpoint.0));
            Err(io::Error::from_raw_os_error(number))
        }
        Some(Action::Sleep(time)) => {
            std::thread::sleep(time);
            Ok(())
        }
    }
}

/// Writes a line to standard error, where tests look for it.
fn log(message: &str) {
    use std::io::Write as _;
    let _ = writeln!(io::stderr(), "fault: {message}");
}

fn triggered_action(faults: &[Fault], failpoint: Failpoint) -> Option<Action> {
    let mut matching = faults.iter().filter(|fault| fault.failpoint == failpoint.0);
    matching.find(|fault| fault.record_hit()).map(|fault| fault.action)
}

impl Registry {
    fn triggered_by_file(&self, failpoint: Failpoint) -> Option<Action> {
        let text = std::fs::read_to_string(self.file.as_ref()?).ok()?;
        let mut cached = self.from_file.lock();
        if cached.0 != text {
            let faults = parse_all(text.trim()).unwrap_or_else(|problem| {
                log(&problem);
                Vec::new()
            });
            *cached = (text, faults);
        }
        triggered_action(&cached.1, failpoint)
    }
}

impl Fault {
    /// Counts a hit, and returns true if the action fires.
    fn record_hit(&self) -> bool {
        let hit = self.hits.fetch_add(1, Ordering::Relaxed) + 1;
        self.at_hit.is_none_or(|at| at == hit)
    }
}

fn parse_all(text: &str) -> Result<Vec<Fault>, String> {
    text.split(';').filter(|part| !part.is_empty()).map(parse).collect()
}

fn parse(text: &str) -> Result<Fault, String> {
    let invalid = || {
        format!(
            "invalid fault `{text}`: expected `name=action[@hit]`, where the action is `end`, `error(28)` or \
             `wait(50)`"
        )
    };
    let (failpoint, rest) = text.split_once('=').ok_or_else(invalid)?;
    let (action, hit) = match rest.split_once('@') {
        Some((action, hit)) => (
            action,
            Some(hit.parse().ok().filter(|hit| *hit > 0).ok_or_else(invalid)?),
        ),
        None => (rest, None),
    };
    let number = |name: &str| -> Option<u32> {
        let inner = action.strip_prefix(name)?.strip_prefix('(')?.strip_suffix(')')?;
        inner.parse().ok()
    };
    let action = if action == "end" {
        Action::Kill
    } else if let Some(error) = number("error").and_then(|error| i32::try_from(error).ok()) {
        Action::Error(error)
    } else if let Some(millis) = number("wait") {
        Action::Sleep(Duration::from_millis(millis.into()))
    } else {
        return Err(invalid());
    };
    Ok(Fault {
        failpoint: failpoint.to_owned(),
        action,
        at_hit: hit,
        hits: AtomicU64::new(0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_read_and_wrong_ones_refused() {
        for (text, action, at_hit) in [
            ("a=end", Action::Kill, None),
            ("a=end@3", Action::Kill, Some(3)),
            ("a=error(28)@1", Action::Error(28), Some(1)),
            ("a=wait(50)", Action::Sleep(Duration::from_millis(50)), None),
        ] {
            let fault = parse(text).unwrap();
            assert_eq!(
                (fault.failpoint.as_str(), fault.action, fault.at_hit),
                ("a", action, at_hit)
            );
        }
        for text in [
            "a",
            "a=",
            "a=stop",
            "a=end@0",
            "a=end@x",
            "a=error()",
            "a=wait(-1)",
            "a=error(4294967295)",
        ] {
            assert!(parse(text).unwrap_err().contains("expected `name=action"), "{text}");
        }
    }

    #[test]
    fn faults_come_at_their_hit_from_the_start_and_from_the_file() {
        const HERE: Failpoint = Failpoint("here");
        const THERE: Failpoint = Failpoint("there");
        let error = |failpoint: Failpoint| failpoint.reach().err().and_then(|error| error.raw_os_error());
        let file = std::env::temp_dir().join(format!("proffer-faults-{}", std::process::id()));
        let _ = std::fs::remove_file(&file);
        arm("here=error(28)@2", Some(file.clone())).unwrap();
        assert!(arm("", None).is_err());
        assert_eq!([error(HERE), error(THERE)], [None, None]);
        assert_eq!([error(HERE), error(HERE)], [Some(28), None]);
        std::fs::write(&file, "there=error(5)@2").unwrap();
        assert_eq!([error(THERE), error(THERE), error(THERE)], [None, Some(5), None]);
        std::fs::write(&file, "there=error(6)").unwrap();
        assert_eq!([error(THERE), error(THERE)], [Some(6), Some(6)]);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(error(THERE), None);
    }
}
