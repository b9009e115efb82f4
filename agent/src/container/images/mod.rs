//! The images of containers: resolves a task's image and user, and protects the image from garbage collection while the
//! container needs it.
//!
//! The merged settings of image and task are checkpointed in `<work dir>/layers/containers/<container id>.json` before
//! the container starts. A restarted agent reads them to exec into the container and to learn which images are in use.

mod command;
mod request;
mod user;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_images::{Config, IdRange, Image, Settings, Store, StoreMetrics};
use proffer_proto::internal::task_search::role_of;
use proffer_proto::lifecycle::parse_signal;
use proffer_proto::{roles, v1};
use serde::{Deserialize, Serialize};

pub(crate) use self::command::task_argv as argv_of_task;
pub(crate) use self::request::{has_image, parse as request};
use crate::spec::{ContainerId, ImageRoot, User};

#[derive(Debug)]
pub(crate) struct Images {
    store: Arc<Store>,
    checkpoint_dir: PathBuf,
    running: Mutex<HashMap<ContainerId, Arc<ContainerImage>>>,
}

/// The checkpointed image settings of a container. The field names are a stored format.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ImageSettings {
    /// The image name in the task.
    pub(crate) name: String,
    /// The digest that the name resolved to.
    pub(crate) digest: String,
    /// The image's id in the image store.
    image: String,
    /// The container's user and groups, as host IDs.
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    pub(crate) user_name: String,
    pub(crate) home: String,
    config: Config,
    ids: Option<IdRange>,
}

/// A container's image settings, and a reference that protects the image from garbage collection.
#[derive(Debug, Default)]
pub(crate) struct ContainerImage {
    pub(crate) settings: ImageSettings,
    image: Option<Arc<Image>>,
}

impl ContainerImage {
    pub(crate) fn user(&self) -> User {
        User {
            uid: self.settings.uid,
            gid: self.settings.gid,
            groups: self.settings.groups.clone(),
        }
    }

    /// Returns true if the image declares an exposed port.
    pub(crate) fn exposes_ports(&self) -> bool {
        self.settings.config.exposes_ports
    }

    pub(crate) fn argv(&self, command: &v1::CommandInfo) -> Result<Vec<String>, String> {
        let argv = command::argv(command, &self.settings.config);
        argv.map_err(|problem| format!("image {}: {problem}", self.settings.name))
    }

    pub(crate) fn environment(&self) -> impl Iterator<Item = (String, String)> {
        let pairs = self
            .settings
            .config
            .environment
            .iter()
            .filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))
    }

    /// Returns the root file system for a container that runs `command`.
    pub(crate) fn root(&self, command: &v1::CommandInfo) -> ImageRoot {
        let (directory, layers) = match &self.image {
            Some(image) => {
                let (directory, layers) = image.layers();
                (
                    directory.to_owned(),
                    layers.chain([image.mount_point_layer()]).map(str::to_owned).collect(),
                )
            }
            None => Default::default(),
        };
        ImageRoot {
            directory,
            layers,
            working_directory: self.settings.config.working_directory(),
            has_mount_points: self.image.as_ref().is_some_and(|image| image.has_mount_points()),
            ids: self.settings.ids,
            is_pid_1: !command::is_shell_line(command),
        }
    }

    /// Returns the image's `STOPSIGNAL`, if it is valid.
    pub(crate) fn stop_signal(&self) -> Option<i32> {
        parse_signal(self.settings.config.stop_signal.as_ref()?)
    }
}

impl Images {
    pub(crate) fn open(directory: &Path, settings: Settings) -> io::Result<Self> {
        let checkpoint_dir = directory.join("containers");
        let store = Store::open(settings)?;
        std::fs::create_dir_all(&checkpoint_dir)?;
        Ok(Images {
            store,
            checkpoint_dir,
            running: Mutex::default(),
        })
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Returns true if the task's image must be pulled.
    pub(crate) fn is_missing(&self, task: &v1::TaskInfo) -> bool {
        let pull = task.container.as_deref().map(request::parse);
        matches!(pull, Some(Ok(Some((pull, _)))) if self.store.cached(&pull).is_none())
    }

    /// Pulls the task's image if necessary, and pins it for the container. `on_progress` receives progress messages.
    /// Does nothing for a task without an image.
    pub(crate) fn prepare(
        &self,
        container: &ContainerId,
        task: &v1::TaskInfo,
        is_wanted: &dyn Fn() -> bool,
        on_progress: &mut dyn FnMut(&str),
    ) -> Result<(), String> {
        let Some(info) = task.container.as_deref() else {
            return Ok(());
        };
        let Some((pull, name)) = request::parse(info)? else {
            return Ok(());
        };
        if self.get(container).is_some() {
            return Ok(());
        }
        let failed = |problem: String| format!("image {name}: {problem}");
        let team = roles::team(role_of(&task.resources).unwrap_or_default());
        let pulled = self.store.get(&pull, team, is_wanted, on_progress).map_err(failed)?;
        let user = task.command.as_ref().and_then(|command| command.user.as_deref());
        let settings = self
            .resolve(&name, &pulled.digest, &pulled.image, user)
            .map_err(failed)?;
        if settings.config.has_health_check {
            on_progress("ignoring the image's health check; define one in the task");
        }
        if let Some(signal) = &settings.config.stop_signal
            && parse_signal(signal).is_none()
        {
            tracing::warn!(image = name, signal = ?signal, "unknown STOPSIGNAL; SIGTERM is used");
            on_progress(&format!("unknown STOPSIGNAL {signal:?}; SIGTERM is used"));
        }
        let running = ContainerImage {
            settings,
            image: Some(pulled.image),
        };
        self.running.lock().insert(container.clone(), Arc::new(running));
        Ok(())
    }

    /// Checkpoints a container's image settings before its program starts. Does nothing without an image.
    pub(crate) fn checkpoint(&self, container: &ContainerId) -> Result<(), String> {
        let Some(running) = self.get(container) else {
            return Ok(());
        };
        let json = serde_json::to_vec(&running.settings).map_err(|error| error.to_string())?;
        let written = std::fs::write(self.checkpoint_path(container), json);
        written.map_err(|error| {
            format!(
                "image {}: failed to checkpoint the container's image settings: {error}",
                running.settings.name
            )
        })
    }

    pub(crate) fn get(&self, container: &ContainerId) -> Option<Arc<ContainerImage>> {
        self.running.lock().get(container).cloned()
    }

    /// Returns a placeholder for an image that is still being pulled, with the image's root as the user.
    pub(crate) fn provisional(&self) -> Arc<ContainerImage> {
        let ids = self.store.ids();
        let root = ids.map_or(0, |ids| ids.first);
        let settings = ImageSettings {
            uid: root,
            gid: root,
            ids,
            // Never executed.
            config: Config {
                command: vec!["(the image's command)".into()],
                ..Config::default()
            },
            ..ImageSettings::default()
        };
        Arc::new(ContainerImage { settings, image: None })
    }

    /// Unpins the image of an exited container.
    pub(crate) fn release(&self, container: &ContainerId) {
        if self.running.lock().remove(container).is_some() {
            let _ = std::fs::remove_file(self.checkpoint_path(container));
        }
    }

    /// Pins the images of the `alive` containers and returns their digests. Deletes all other checkpoints.
    pub(crate) fn recover(&self, alive: &HashSet<ContainerId>) -> io::Result<Vec<(ContainerId, String)>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.checkpoint_dir)? {
            let path = entry?.path();
            let container = ContainerId(path.file_stem().unwrap_or_default().to_string_lossy().into_owned());
            let settings = std::fs::read(&path)
                .ok()
                .and_then(|json| serde_json::from_slice::<ImageSettings>(&json).ok());
            let Some(settings) = settings.filter(|_| alive.contains(&container)) else {
                std::fs::remove_file(path)?;
                continue;
            };
            found.push((container.clone(), settings.digest.clone()));
            let image = self.store.find(&settings.image);
            self.running
                .lock()
                .insert(container, Arc::new(ContainerImage { settings, image }));
        }
        Ok(found)
    }

    /// Removes the images that have been unused for `age_max`.
    pub(crate) fn remove_old(&self, age_max: Duration) -> io::Result<u64> {
        self.store.sweep(&|age, _| age < age_max)
    }

    /// Removes all unused images except `excluded`.
    pub(crate) fn prune(&self, excluded: &[v1::Image]) -> Result<u64, String> {
        let names = excluded.iter().filter_map(|image| image.docker.as_ref());
        let keys = names.map(|docker| request::parse_name(&docker.name, true).map(|pull| pull.key()));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let swept = self
            .store
            .sweep(&|_, names| names.iter().any(|name| keys.iter().any(|key| key == name)));
        swept.map_err(|error| error.to_string())
    }

    pub(crate) fn metrics(&self) -> StoreMetrics {
        self.store.metrics()
    }

    fn resolve(&self, name: &str, digest: &str, image: &Image, user: Option<&str>) -> Result<ImageSettings, String> {
        let read = |path: &str| match image.read(Path::new(path)) {
            Ok(text) => Ok(String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()),
            Err(error) => Err(format!("{path}: {error}")),
        };
        let config = image.config().clone();
        let requested = user.unwrap_or(&config.user);
        let found = user::find(requested, &read("/etc/passwd")?, &read("/etc/group")?)?;
        let ids = self.store.ids();
        let host = |id: u32| match ids {
            Some(ids) => ids
                .host(id)
                .ok_or_else(|| format!("the ID of user {requested:?} is outside the range of --image-uids")),
            None => Ok(id),
        };
        Ok(ImageSettings {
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

    fn checkpoint_path(&self, container: &ContainerId) -> PathBuf {
        self.checkpoint_dir.join(format!("{container}.json"))
    }
}
