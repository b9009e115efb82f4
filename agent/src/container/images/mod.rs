//! Images of containers: which one a task asks for, how it runs, and that it stays as long as a container needs it.
//!
//! The agent decides once, before it makes the container, what image and task say together. It writes this into `<work
//! dir>/layers/containers/<container id>.json`. From there the next agent process learns how to enter the container,
//! and which images are in use.

mod command;
mod request;
mod signal;
mod user;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_images::{Config, Figures, Ids, Image, Settings, Store};
use proffer_proto::v1;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

pub(crate) use self::command::of_task as argv_of_task;
pub(crate) use self::request::{is_one, of as request};
use crate::spec::{ContainerId, ImageRoot, User};

/// How many tasks wait for images at once, each on a thread of its own.
const WAITING_MAX: usize = 256;

/// The images of an agent's containers.
#[derive(Debug)]
pub(crate) struct Images {
    store: Arc<Store>,
    notes: PathBuf,
    running: Mutex<HashMap<ContainerId, Arc<Running>>>,
    permits: Arc<Semaphore>,
}

/// How a container of an image is run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The image as the task names it.
    pub(crate) name: String,
    /// What that stood for.
    pub(crate) digest: String,
    image: String,
    /// With the host's numbers.
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    pub(crate) user_name: String,
    pub(crate) home: String,
    config: Config,
    ids: Option<Ids>,
}

/// The same, with the image.
#[derive(Debug, Default)]
pub(crate) struct Running {
    pub(crate) run: Run,
    image: Option<Arc<Image>>,
}

impl Running {
    /// Whom it runs as.
    pub(crate) fn user(&self) -> User {
        User {
            uid: self.run.uid,
            gid: self.run.gid,
            groups: self.run.groups.clone(),
        }
    }

    /// Whether the image declares a port at which it listens.
    pub(crate) fn exposes_ports(&self) -> bool {
        self.run.config.exposes_ports
    }

    /// The program and its arguments.
    pub(crate) fn argv(&self, command: &v1::CommandInfo) -> Result<Vec<String>, String> {
        let argv = command::argv(command, &self.run.config);
        argv.map_err(|problem| format!("image {}: {problem}", self.run.name))
    }

    /// The variables of the image.
    pub(crate) fn environment(&self) -> impl Iterator<Item = (String, String)> {
        let pairs = self
            .run
            .config
            .environment
            .iter()
            .filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))
    }

    /// The root of the container that runs a command.
    pub(crate) fn root(&self, command: &v1::CommandInfo) -> ImageRoot {
        let (directory, layers) = match &self.image {
            Some(image) => {
                let (directory, layers) = image.layers();
                (
                    directory.to_owned(),
                    layers.chain([image.places()]).map(str::to_owned).collect(),
                )
            }
            None => Default::default(),
        };
        ImageRoot {
            directory,
            layers,
            working_directory: self.run.config.working_directory(),
            has_places: self.image.as_ref().is_some_and(|image| image.has_places()),
            ids: self.run.ids,
            is_pid_1: !command::is_shell_line(command),
        }
    }

    /// The image's `STOPSIGNAL`, if it has a valid one.
    pub(crate) fn stop_signal(&self) -> Option<i32> {
        signal::parse(self.run.config.stop_signal.as_ref()?)
    }
}

impl Images {
    /// Opens the store.
    pub(crate) fn open(directory: &Path, settings: Settings) -> io::Result<Self> {
        let notes = directory.join("containers");
        let store = Store::open(settings)?;
        std::fs::create_dir_all(&notes)?;
        Ok(Images {
            store,
            notes,
            running: Mutex::default(),
            permits: Arc::new(Semaphore::new(WAITING_MAX)),
        })
    }

    /// The store on disk.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Bounds how many tasks wait for images.
    pub(crate) fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.permits)
    }

    /// Whether the image of a task has to be waited for.
    pub(crate) fn is_missing(&self, task: &v1::TaskInfo) -> bool {
        let order = task.container.as_deref().map(request::of);
        matches!(order, Some(Ok(Some((order, _)))) if self.store.present(&order).is_none())
    }

    /// Has the image of a task there, for its container. `tell` hears how far it is. Nothing is done for a task without one.
    ///
    /// # Errors
    /// What is wrong, for the user.
    pub(crate) fn prepare(
        &self,
        container: &ContainerId,
        task: &v1::TaskInfo,
        wanted: &dyn Fn() -> bool,
        tell: &mut dyn FnMut(&str),
    ) -> Result<(), String> {
        let Some(info) = task.container.as_deref() else {
            return Ok(());
        };
        let Some((order, name)) = request::of(info)? else {
            return Ok(());
        };
        if self.of(container).is_some() {
            return Ok(());
        }
        let failed = |problem: String| format!("image {name}: {problem}");
        let pulled = self.store.get(&order, wanted, tell).map_err(failed)?;
        let user = task.command.as_ref().and_then(|command| command.user.as_deref());
        let run = self.run(&name, &pulled.digest, &pulled.image, user).map_err(failed)?;
        if run.config.has_health_check {
            tell("its health check is passed over; a task has its own");
        }
        if let Some(signal) = &run.config.stop_signal
            && signal::parse(signal).is_none()
        {
            tracing::warn!(image = name, signal = ?signal, "unknown STOPSIGNAL; SIGTERM is used");
            tell(&format!("unknown STOPSIGNAL {signal:?}; SIGTERM is used"));
        }
        let running = Running {
            run,
            image: Some(pulled.image),
        };
        self.running.lock().insert(container.clone(), Arc::new(running));
        Ok(())
    }

    /// Writes down how a container is run, before its program starts. Nothing is done where it has no image.
    ///
    /// # Errors
    /// What is wrong, for the user.
    pub(crate) fn write_note(&self, container: &ContainerId) -> Result<(), String> {
        let Some(running) = self.of(container) else {
            return Ok(());
        };
        let note = serde_json::to_vec(&running.run).map_err(|error| error.to_string())?;
        let written = std::fs::write(self.note(container), note);
        written.map_err(|error| format!("image {}: cannot be noted: {error}", running.run.name))
    }

    /// How a container is run; none where it has no image.
    pub(crate) fn of(&self, container: &ContainerId) -> Option<Arc<Running>> {
        self.running.lock().get(container).cloned()
    }

    /// The same of one whose image is still on its way: as the root of the image.
    pub(crate) fn provisional(&self) -> Arc<Running> {
        let ids = self.store.ids();
        let root = ids.map_or(0, |ids| ids.first);
        let run = Run {
            uid: root,
            gid: root,
            ids,
            // Nobody runs it.
            config: Config {
                command: vec!["(that of the image)".into()],
                ..Config::default()
            },
            ..Run::default()
        };
        Arc::new(Running { run, image: None })
    }

    /// A container has ended.
    pub(crate) fn release(&self, container: &ContainerId) {
        if self.running.lock().remove(container).is_some() {
            let _ = std::fs::remove_file(self.note(container));
        }
    }

    /// Takes the images of these containers of a former agent in use, and forgets all others; returns what they are.
    pub(crate) fn recover(&self, alive: &HashSet<ContainerId>) -> io::Result<Vec<(ContainerId, String)>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.notes)? {
            let path = entry?.path();
            let container = ContainerId(path.file_stem().unwrap_or_default().to_string_lossy().into_owned());
            let run = std::fs::read(&path)
                .ok()
                .and_then(|note| serde_json::from_slice::<Run>(&note).ok());
            let Some(run) = run.filter(|_| alive.contains(&container)) else {
                std::fs::remove_file(path)?;
                continue;
            };
            found.push((container.clone(), run.digest.clone()));
            let image = self.store.find(&run.image);
            self.running.lock().insert(container, Arc::new(Running { run, image }));
        }
        Ok(found)
    }

    /// Removes the images that were not used for so long.
    pub(crate) fn remove_old(&self, age_max: Duration) -> io::Result<u64> {
        self.store.sweep(&|age, _| age < age_max)
    }

    /// Removes the images that nobody uses, but for these.
    ///
    /// # Errors
    /// The name that is none, or what could not be removed.
    pub(crate) fn prune(&self, excluded: &[v1::Image]) -> Result<u64, String> {
        let names = excluded.iter().filter_map(|image| image.docker.as_ref());
        let kept = names.map(|docker| request::named(&docker.name, true).map(|order| order.key()));
        let kept = kept.collect::<Result<Vec<_>, _>>()?;
        let swept = self
            .store
            .sweep(&|_, names| names.iter().any(|name| kept.iter().any(|kept| kept == name)));
        swept.map_err(|error| error.to_string())
    }

    /// Figures for the operator.
    pub(crate) fn figures(&self) -> Figures {
        self.store.figures()
    }

    fn run(&self, name: &str, digest: &str, image: &Image, user: Option<&str>) -> Result<Run, String> {
        let read = |path: &str| match image.read(Path::new(path)) {
            Ok(text) => Ok(String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()),
            Err(error) => Err(format!("{path}: {error}")),
        };
        let config = image.config().clone();
        let wanted = user.unwrap_or(&config.user);
        let found = user::find(wanted, &read("/etc/passwd")?, &read("/etc/group")?)?;
        let ids = self.store.ids();
        let host = |id: u32| match ids {
            Some(ids) => ids
                .host(id)
                .ok_or_else(|| format!("its user {wanted:?} is beyond --image-uids")),
            None => Ok(id),
        };
        Ok(Run {
            name: name.to_owned(),
            digest: digest.to_owned(),
            image: image.id().to_owned(),
            uid: host(found.uid)?,
            gid: host(found.gid)?,
            groups: found.groups.into_iter().map(host).collect::<Result<_, _>>()?,
            user_name: found.name,
            home: found.home,
            config,
            ids,
        })
    }

    fn note(&self, container: &ContainerId) -> PathBuf {
        self.notes.join(format!("{container}.json"))
    }
}
