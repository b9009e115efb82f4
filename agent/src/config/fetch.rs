//! The flags of the fetcher, which downloads the artifacts of tasks.

use std::path::PathBuf;
use std::time::Duration;

use proffer_images::transport::{self, Proxies};

use super::{Error, at_least, check_exists, paths, seconds};
use crate::storage::fetcher;

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The flags of the fetcher.
#[derive(Debug, Clone, clap::Args)]
pub struct FetchArgs {
    /// Size of the cache for artifacts that tasks fetch with `cache`; 0 disables it
    #[arg(
        long,
        env = "PROFFER_AGENT_FETCH_CACHE_BYTES",
        default_value = "2GiB",
        value_name = "SIZE",
        value_parser = proffer_settings::bytes
    )]
    pub fetch_cache_bytes: u64,
    /// Maximum size of one task's artifacts after extraction; the task's `disk` also limits it
    #[arg(
        long,
        env = "PROFFER_AGENT_FETCH_BYTES_MAX",
        default_value = "10GiB",
        value_name = "SIZE",
        value_parser = proffer_settings::bytes
    )]
    pub fetch_bytes_max: u64,
    /// Timeout for a server that sends nothing
    #[arg(
        long,
        alias = "fetch-stall",
        env = "PROFFER_AGENT_FETCH_STALL_TIMEOUT",
        default_value = "1min",
        value_name = "DURATION",
        value_parser = proffer_settings::duration
    )]
    pub fetch_stall_timeout: Duration,
    /// CA certificates (PEM) to trust for HTTPS instead of the host's
    #[arg(long, env = "PROFFER_AGENT_FETCH_CA_FILE", value_name = "FILE")]
    pub fetch_ca_file: Option<PathBuf>,
    /// Maximum number of tasks of one team that fetch at once
    #[arg(
        long,
        env = "PROFFER_AGENT_FETCH_PARALLEL",
        default_value = "16",
        value_name = "COUNT",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    pub fetch_parallel: u64,
}

/// The validated settings of the fetcher, which downloads the artifacts of tasks.
#[derive(Debug, Clone)]
pub struct Fetch {
    pub cache_bytes: u64,
    pub bytes_max: u64,
    pub parallel: u64,
    /// The HTTP client settings, which image pulls use too. The proxies come from the environment.
    pub connection: transport::Settings,
}

fn proxies() -> Result<Proxies, Error> {
    let proxies = Proxies::from_environment(|name| std::env::var(name).ok());
    proxies.map_err(|problem| Error::new("", format!("invalid proxy settings in the environment: {problem}")))
}

impl Fetch {
    pub(super) fn resolve(args: FetchArgs) -> Result<Self, Error> {
        check_exists("fetch-ca-file", args.fetch_ca_file.as_deref())?;
        Ok(Fetch {
            cache_bytes: args.fetch_cache_bytes,
            bytes_max: at_least("fetch-bytes-max", args.fetch_bytes_max, 1)?,
            parallel: args.fetch_parallel.min(1024),
            connection: transport::Settings {
                ca_file: args.fetch_ca_file,
                added_ca_file: None,
                filter: Default::default(),
                stall_timeout: args.fetch_stall_timeout.max(Duration::from_millis(1)),
                retry_delay: FIRST_RETRY_DELAY,
                proxies: proxies()?,
            },
        })
    }

    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let transport::Settings {
            ca_file, stall_timeout, ..
        } = &self.connection;
        vec![
            ("fetch-cache-bytes", self.cache_bytes.to_string()),
            ("fetch-bytes-max", self.bytes_max.to_string()),
            ("fetch-stall-timeout", seconds(*stall_timeout)),
            ("fetch-ca-file", paths(ca_file.as_slice())),
            ("fetch-parallel", self.parallel.to_string()),
        ]
    }

    pub(crate) fn settings(&self, directory: PathBuf) -> fetcher::Settings {
        fetcher::Settings {
            directory,
            cache_bytes: self.cache_bytes,
            bytes_max: self.bytes_max,
            connection: self.connection.clone(),
        }
    }
}
