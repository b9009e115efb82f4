//! The comparison of a persistent volume on disk with its entry in the catalog.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use crate::storage::checkpoint::layout::Layout;
use crate::storage::checkpoint::record::Volume;
use crate::storage::disk::{is_mounted, volume_image};
use crate::storage::volume_catalog::{Content, Entry};

/// The reason why a volume that once existed is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Loss {
    #[error("{} is missing", .0.display())]
    Missing(PathBuf),
    #[error("{} had files, and is empty now", .0.display())]
    Empty(PathBuf),
    #[error("an import has not finished")]
    PartialImport,
    #[error("{} cannot be mounted: {cause}", image.display())]
    Unmountable { image: PathBuf, cause: String },
}

/// The state of a volume on disk.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) path: PathBuf,
    /// The path of its image, which need not exist.
    pub(super) image: PathBuf,
    pub(super) has_image: bool,
    pub(super) is_mounted: bool,
    /// `None` if the directory is missing.
    pub(super) has_files: Option<bool>,
}

impl Observation {
    pub(super) fn of(layout: &Layout, path: &Path) -> Self {
        let image = volume_image::image_path(&layout.volume_images(), &layout.volumes(), path);
        Self {
            path: path.to_owned(),
            has_image: image.is_file(),
            image,
            is_mounted: is_mounted(path).unwrap_or(false),
            has_files: std::fs::read_dir(path).ok().map(|mut entries| entries.next().is_some()),
        }
    }

    /// Returns the volume's next catalog entry, or `None` if it is yet to be created.
    ///
    /// `was_used` means that a task may have changed the volume since the last comparison. `uses_images` means that the
    /// agent creates volumes as images.
    pub(super) fn compare(
        &self,
        volume: &Volume,
        entry: Option<&Entry>,
        was_used: bool,
        uses_images: bool,
    ) -> Result<Option<Entry>, Loss> {
        let content = entry.map_or(Content::Nothing, Entry::content);
        if content == Content::PartialImport {
            return Err(Loss::PartialImport);
        }
        let has_existed = entry.is_some() || volume.was_created;
        if !self.has_image {
            // The image of a volume that is still mounted would vanish at the next reboot.
            let is_plain = self.has_files == Some(true) && !self.is_mounted;
            if has_existed && entry.map_or(uses_images, |entry| entry.is_image) && !is_plain {
                return Err(Loss::Missing(self.image.clone()));
            }
            if self.has_files.is_none() {
                return if has_existed {
                    Err(Loss::Missing(self.path.clone()))
                } else {
                    Ok(None)
                };
            }
        }
        let has_files = self.has_files.filter(|_| self.is_mounted || !self.has_image);
        let content = match (content, has_files) {
            (Content::Nothing, Some(true)) => Content::Files,
            (Content::Files, Some(false)) if was_used => Content::Varying,
            (Content::Files, Some(false)) => return Err(Loss::Empty(self.path.clone())),
            (content, _) => content,
        };
        Ok(Some(Entry {
            volume: Volume {
                was_created: true,
                ..volume.clone()
            },
            is_image: self.has_image,
            content: content.into(),
        }))
    }

    /// Syncs the directories that lead to the volume and its files, so that a power loss cannot contradict the catalog.
    pub(super) fn sync(&self) -> io::Result<()> {
        let directories = self
            .path
            .ancestors()
            .take(4)
            .chain(self.image.ancestors().skip(1).take(3));
        let mut opened = directories.filter_map(|directory| File::open(directory).ok());
        opened.try_for_each(|directory| directory.sync_all())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes the result for a state of the disk: `image`, `mounted`, and `empty` or `files` for the directory.
    fn compare(disk: &str, entry: Option<(bool, Content)>, was_created: bool, was_used: bool) -> String {
        let observation = Observation {
            path: "directory".into(),
            image: "image".into(),
            has_image: disk.contains("image"),
            is_mounted: disk.contains("mounted"),
            has_files: (disk.contains("empty") || disk.contains("files")).then(|| disk.contains("files")),
        };
        let volume = Volume {
            was_created,
            ..Volume::default()
        };
        let entry = entry.map(|(is_image, content)| Entry {
            volume: volume.clone(),
            is_image,
            content: content.into(),
        });
        match observation.compare(&volume, entry.as_ref(), was_used, true) {
            Ok(entry) => format!("{:?}", entry.map(|entry| entry.content())),
            Err(loss) => loss.to_string(),
        }
    }

    #[test]
    fn only_a_volume_that_has_never_existed_may_be_missing() {
        assert_eq!(compare("", None, false, false), "None");
        assert_eq!(compare("", None, true, false), "image is missing");
        assert_eq!(compare("empty", None, true, false), "image is missing");
        assert_eq!(compare("files", None, true, false), "Some(Files)");
        let (image, plain) = (Some((true, Content::Nothing)), Some((false, Content::Nothing)));
        for disk in ["", "empty", "mounted files"] {
            assert_eq!(compare(disk, image, false, false), "image is missing", "{disk}");
        }
        assert_eq!(compare("image", image, false, false), "Some(Nothing)");
        assert_eq!(compare("", plain, false, false), "directory is missing");
        assert_eq!(compare("empty", plain, false, false), "Some(Nothing)");
    }

    #[test]
    fn a_volume_may_become_empty_only_through_its_tasks() {
        let emptied = "directory had files, and is empty now";
        let (image, plain) = (Some((true, Content::Files)), Some((false, Content::Files)));
        assert_eq!(compare("empty", plain, true, false), emptied);
        assert_eq!(compare("image mounted empty", image, true, false), emptied);
        assert_eq!(compare("image empty", image, true, false), "Some(Files)");
        assert_eq!(compare("empty", plain, true, true), "Some(Varying)");
        assert_eq!(
            compare("empty", Some((false, Content::Varying)), true, false),
            "Some(Varying)"
        );
        let partial = Some((false, Content::PartialImport));
        assert_eq!(compare("files", partial, true, true), "an import has not finished");
    }
}
