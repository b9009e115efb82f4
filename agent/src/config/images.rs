//! The flags for pulling and storing container images, and for mapping the users of images to unprivileged host IDs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_images::{IdRange, Settings};

use super::{Error, at_least, check_exists, paths, seconds};

/// The flags for pulling and storing images.
#[derive(Debug, Clone, clap::Args)]
pub struct ImageArgs {
    /// Directory of local images: `NAME:TAG.tar` from `docker save`, OCI layouts `NAME/`, and `.aci` files
    #[arg(long, env = "PROFFER_AGENT_IMAGE_DIR", value_name = "DIR")]
    pub image_dir: Option<PathBuf>,
    /// Registry configuration file: mirrors, certificates, proxies. Changes apply without a restart
    #[arg(long, env = "PROFFER_AGENT_REGISTRIES", value_name = "FILE")]
    pub registries: Option<PathBuf>,
    /// Registry credentials for all tasks: a `config.json` from `docker login`
    #[arg(long, env = "PROFFER_AGENT_DOCKER_CONFIG", value_name = "FILE")]
    pub docker_config: Option<PathBuf>,
    /// Maximum size of one image after extraction
    #[arg(
        long,
        env = "PROFFER_AGENT_IMAGE_BYTES_MAX",
        default_value = "32GiB",
        value_name = "SIZE",
        value_parser = proffer_settings::bytes
    )]
    pub image_bytes_max: u64,
    /// How long to retry a busy registry
    #[arg(
        long,
        alias = "image-patience",
        env = "PROFFER_AGENT_IMAGE_RETRY_TIMEOUT",
        default_value = "10min",
        value_name = "DURATION",
        value_parser = proffer_settings::duration
    )]
    pub image_retry_timeout: Duration,
    /// Range of host ids for the users and groups of images, so that their root is unprivileged; `none` for no mapping
    ///
    /// `auto` is 700000000:65536, or 500000:65536 if the work directory has an image store for that range. With `none`, images that
    /// start as root need `--allow-root-tasks`.
    #[arg(
        long,
        env = "PROFFER_AGENT_IMAGE_UIDS",
        default_value = "auto",
        value_name = "FIRST:COUNT",
        value_parser = parse_uids
    )]
    pub image_uids: Uids,
}

/// The value of `--image-uids`: the range of host user and group IDs to which the IDs inside images are mapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uids {
    /// The range that this work directory's image store already uses, or else [`DEFAULT_IDS`].
    Auto,
    /// This range.
    Range(IdRange),
    /// No mapping.
    None,
}

/// The default range. It is above the subordinate IDs that `useradd` assigns, which end at 600100000 (`SUB_UID_MAX`,
/// login.defs(5)).
const DEFAULT_IDS: IdRange = IdRange {
    first: 700_000_000,
    count: 65_536,
};
/// The default range of earlier releases. An agent keeps using this range if it has an image store for it, because the
/// files in that store, in running containers and in host volumes are owned by these IDs.
const LEGACY_IDS: IdRange = IdRange {
    first: 500_000,
    count: 65_536,
};

impl Uids {
    /// Resolves the setting to an ID range. `Auto` looks for existing image stores in `directory`.
    fn resolve(self, directory: &Path) -> Option<IdRange> {
        match self {
            Uids::Auto => {
                let mut default_ranges = [DEFAULT_IDS, LEGACY_IDS].into_iter();
                default_ranges
                    .find(|ids| store(directory, Some(*ids)).is_dir())
                    .or(Some(DEFAULT_IDS))
            }
            Uids::Range(ids) => Some(ids),
            Uids::None => None,
        }
    }
}

/// Returns the directory of the image store for an ID range. Each range needs its own store, because the owners of
/// extracted files are shifted into the range.
fn store(directory: &Path, ids: Option<IdRange>) -> PathBuf {
    let range = ids.map_or_else(|| "0".into(), |ids| format!("{}-{}", ids.first, ids.count));
    directory.join("1").join(range)
}

fn parse_uids(text: &str) -> Result<Uids, String> {
    match text {
        "auto" => return Ok(Uids::Auto),
        "none" => return Ok(Uids::None),
        _ => {}
    }
    let expected = || "FIRST:COUNT, such as 700000000:65536, is accepted, or `auto` or `none`".to_owned();
    let (first, count) = text.split_once(':').ok_or_else(expected)?;
    let number = |text: &str| text.trim().parse::<u32>().ok().filter(|number| *number > 0);
    let ids = number(first)
        .zip(number(count))
        .filter(|(first, count)| first.checked_add(*count).is_some());
    let (first, count) = ids.ok_or_else(expected)?;
    Ok(Uids::Range(IdRange { first, count }))
}

/// Warns of accounts whose subordinate IDs let them act as users of images.
fn warn_about_overlaps(ids: IdRange) {
    for file in ["/etc/subuid", "/etc/subgid"] {
        for account in overlapping_accounts(&std::fs::read_to_string(file).unwrap_or_default(), ids) {
            tracing::warn!(
                file,
                account,
                first = ids.first,
                count = ids.count,
                "the subordinate ids of an account overlap --image-uids, so that host account can impersonate the \
                 users of containers with images; drain the agent and set --image-uids to a free range"
            );
        }
    }
}

/// The accounts in a subuid(5) file whose ranges overlap `ids`.
fn overlapping_accounts(file: &str, ids: IdRange) -> impl Iterator<Item = &str> {
    let (begin, end) = (u64::from(ids.first), u64::from(ids.first) + u64::from(ids.count));
    file.lines().filter_map(move |line| {
        let mut fields = line.trim().split(':');
        let account = fields.next().filter(|account| !account.starts_with('#'))?;
        let (first, count): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        (first.max(begin) < first.saturating_add(count).min(end)).then_some(account)
    })
}

impl ImageArgs {
    pub(super) fn validate(self) -> Result<Self, Error> {
        at_least("image-bytes-max", self.image_bytes_max, 1)?;
        check_exists("image-dir", self.image_dir.as_deref())?;
        check_exists("registries", self.registries.as_deref())?;
        check_exists("docker-config", self.docker_config.as_deref())?;
        Ok(self)
    }

    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let uids = match self.image_uids {
            Uids::Auto => "auto".into(),
            Uids::Range(ids) => format!("{}:{}", ids.first, ids.count),
            Uids::None => "none".into(),
        };
        vec![
            ("image-dir", paths(self.image_dir.as_slice())),
            ("registries", paths(self.registries.as_slice())),
            ("docker-config", paths(self.docker_config.as_slice())),
            ("image-bytes-max", self.image_bytes_max.to_string()),
            ("image-retry-timeout", seconds(self.image_retry_timeout)),
            ("image-uids", uids),
        ]
    }

    /// Builds the settings of the image store in `directory`. It shares the fetcher's connection settings.
    pub(crate) fn settings(&self, directory: &Path, fetch: &super::Fetch, boot_id: &str) -> Settings {
        let ids = self.image_uids.resolve(directory);
        if let Some(ids) = ids {
            tracing::info!(first = ids.first, count = ids.count, "host ids of the users of images");
            warn_about_overlaps(ids);
        }
        Settings {
            directory: store(directory, ids),
            ids,
            bytes_max: self.image_bytes_max,
            retry_timeout: self.image_retry_timeout,
            local: self.image_dir.clone(),
            registries: self.registries.clone(),
            docker_config: self.docker_config.clone(),
            transport: fetch.connection.clone(),
            boot_id: boot_id.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_of_users_are_a_range_above_root() {
        let ids = IdRange {
            first: 500_000,
            count: 65_536,
        };
        assert_eq!(parse_uids("500000:65536"), Ok(Uids::Range(ids)));
        assert_eq!(parse_uids("none"), Ok(Uids::None));
        for bad in ["", "0:65536", "1", "1:0", "4294967295:2", "a:b"] {
            assert!(parse_uids(bad).unwrap_err().contains("FIRST:COUNT"), "{bad}");
        }
    }

    #[test]
    fn a_work_directory_keeps_the_default_range_of_its_store() {
        let directory = tempfile::tempdir().unwrap();
        let first = || Uids::Auto.resolve(directory.path()).unwrap().first;
        assert_eq!(first(), 700_000_000);
        std::fs::create_dir_all(directory.path().join("1/500000-65536")).unwrap();
        assert_eq!(first(), 500_000);
        std::fs::create_dir_all(directory.path().join("1/700000000-65536")).unwrap();
        assert_eq!(first(), 700_000_000, "the operator has moved to the new range");
    }

    #[test]
    fn overlapping_subordinate_ids_are_found() {
        let file = "before:434464:65536\nseventh:493216:65536\n#old:500000:1\nbad\nlast:565535:1\nafter:565536:9\n";
        assert_eq!(
            overlapping_accounts(file, LEGACY_IDS).collect::<Vec<_>>(),
            ["seventh", "last"]
        );
        assert_eq!(overlapping_accounts(file, DEFAULT_IDS).count(), 0);
    }
}
