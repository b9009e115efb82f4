//! Schema registries with Confluent's REST API: the options, a source's schema lookups, and the registration of a
//! sink's schema.
//!
//! Each request runs on a background thread, and is retried until it succeeds. The worker polls for the result.

mod client;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::Uri;
use parking_lot::Mutex;
use proffer_units::backoff::Backoff;

use self::client::{Client, RegistryError};
use crate::connect::network::Background;
use crate::connect::secret::Secret;
use crate::connect::tls::Tls;
use crate::connect::{ConnectError, OptionError, Options};
use crate::format::{SchemaDefinition, WriterSchema};
use crate::options::table;

/// The time after which an unanswered request is reported as a retriable error.
const SLOW_REQUEST: Duration = Duration::from_secs(3);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The number of schemas that a source caches on each worker.
const CACHE_CAPACITY: usize = 1_024;

/// The address of a registry, and the security settings for it.
#[derive(Debug, Clone)]
pub(crate) struct Registry {
    /// Without a trailing slash.
    url: String,
    login: Option<(String, Secret)>,
    tls: Tls,
}

impl Registry {
    /// Parses the option `registry` (the URL), and the registry's login and TLS options.
    pub(crate) fn parse(options: &mut Options) -> Result<Option<Registry>, OptionError> {
        let Some(url) = options.optional::<String>(table::registry::URL)? else {
            return Ok(None);
        };
        if url.contains('@') {
            let expected = "a URL without a login; use registry.user and registry.password_env";
            return Err(OptionError::new("registry", expected));
        }
        let scheme = url.parse::<Uri>().ok().filter(|_| !url.contains(['?', '#', ',']));
        let is_https = match scheme.as_ref().and_then(Uri::scheme_str) {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(table::registry::URL.invalid()),
        };
        let tls = Tls::parse_files(
            options,
            [table::registry::CA, table::registry::CERTIFICATE, table::registry::KEY],
        )?;
        if tls.has_files() && !is_https {
            let expected = "an https:// URL, because registry.tls options are set";
            return Err(OptionError::new("registry", expected));
        }
        let password = Secret::parse(options, table::registry::PASSWORD)?;
        let login = match (options.optional::<String>(table::registry::USER)?, password) {
            (Some(user), Some(password)) if !user.contains(':') => Some((user, password)),
            (None, None) => None,
            (_, Some(_)) => return Err(table::registry::USER.invalid()),
            (Some(_), None) => {
                let expected = "the name of a variable with the password, because registry.user is set";
                return Err(OptionError::new("registry.password_env", expected));
            }
        };
        let url = url.trim_end_matches('/').to_owned();
        Ok(Some(Registry { url, login, tls }))
    }
}

/// A request in the background. Dropping it cancels it.
#[derive(Debug)]
struct Request<T> {
    /// The result of the latest attempt.
    result: Arc<Mutex<Option<Result<T, RegistryError>>>>,
    /// The prefix of error messages.
    context: String,
    started_at: Instant,
    _background: Background,
}

impl<T: Clone + Send + 'static> Request<T> {
    fn start<F>(
        registry: &Registry,
        action: &str,
        attempt: impl Fn(Arc<Client>) -> F + Send + 'static,
    ) -> Result<Request<T>, ConnectError>
    where
        F: Future<Output = Result<T, RegistryError>> + Send,
    {
        let result = Arc::new(Mutex::new(None));
        let (client, shared) = (Arc::new(Client::new(registry)?), Arc::clone(&result));
        let retry = async move {
            let mut backoff = Backoff::doubling(RETRY_BACKOFF, RETRY_BACKOFF_MAX);
            loop {
                let attempt = attempt(Arc::clone(&client));
                let outcome = attempt.await;
                if shared.lock().insert(outcome).is_ok() {
                    return;
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        };
        Ok(Request {
            result,
            context: format!("failed to {action} the schema registry at {}", registry.url),
            started_at: Instant::now(),
            _background: Background::start("schema-registry", retry)?,
        })
    }

    /// Returns the response or the latest error, and [`ConnectError::Busy`] during the first attempt.
    fn poll(&self) -> Result<T, ConnectError> {
        let context = &*self.context;
        Err(match self.result.lock().clone() {
            Some(Ok(response)) => return Ok(response),
            None if self.started_at.elapsed() < SLOW_REQUEST => ConnectError::Busy,
            None => ConnectError::retriable(context, "it is not responding"),
            Some(Err(RegistryError::Unavailable(reason))) => ConnectError::retriable(context, reason),
            Some(Err(RegistryError::Permanent(reason) | RegistryError::UnknownId(reason))) => {
                ConnectError::permanent(context, reason)
            }
            Some(Err(RegistryError::SchemaRejected(reason))) => ConnectError::fatal(context, reason),
        })
    }
}

/// The schemas of a source by their ids. All partitions of a worker share this cache, and each partition waits for one
/// id at a time.
#[derive(Debug)]
pub(crate) struct SchemaLookups {
    registry: Registry,
    /// The option `registry.unknown_id = 'reject'`.
    rejects_unknown: bool,
    cached: HashMap<u32, WriterSchema>,
    pending: HashMap<u32, Request<Option<WriterSchema>>>,
}

impl SchemaLookups {
    pub(crate) fn new(registry: Registry, rejects_unknown: bool) -> SchemaLookups {
        SchemaLookups {
            registry,
            rejects_unknown,
            cached: HashMap::new(),
            pending: HashMap::new(),
        }
    }

    /// Returns a schema, or `None` for an unknown id whose records are rejected. After an error, call it again.
    pub(crate) fn poll(&mut self, id: u32) -> Result<Option<WriterSchema>, ConnectError> {
        if let Some(schema) = self.cached.get(&id) {
            return Ok(Some(schema.clone()));
        }
        let rejects_unknown = self.rejects_unknown;
        let fetch = move |client: Arc<Client>| async move {
            match client.fetch(id).await {
                Err(RegistryError::UnknownId(_)) if rejects_unknown => Ok(None),
                fetched => fetched.map(Some),
            }
        };
        let request = match self.pending.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Request::start(
                &self.registry,
                &format!("fetch schema {id} from"),
                fetch,
            )?),
        };
        let schema = request.poll()?;
        self.pending.remove(&id);
        if self.cached.len() == CACHE_CAPACITY {
            self.cached.clear();
        }
        self.cached.extend(schema.clone().map(|schema| (id, schema)));
        Ok(schema)
    }
}

/// The registration of a sink's schema under a subject.
#[derive(Debug)]
pub(super) struct Registration {
    /// `None` once the id is known.
    request: Option<Request<u32>>,
    /// The bytes before each payload: zero, the id, and the message indexes.
    header: Vec<u8>,
}

impl Registration {
    /// Registers a schema, which is idempotent. If `auto_register` is false, only looks up its id.
    pub(super) fn start(
        registry: &Registry,
        subject: &str,
        schema: SchemaDefinition,
        auto_register: bool,
    ) -> Result<Registration, ConnectError> {
        let header = [&[0; 5], schema.indexes.as_slice()].concat();
        let verb = if auto_register { "register" } else { "find" };
        let action = format!("{verb} the schema of subject {subject} in");
        let subject = subject.to_owned();
        let register = move |client: Arc<Client>| {
            let (subject, schema) = (subject.clone(), schema.clone());
            async move { client.schema_id(&subject, &schema, auto_register).await }
        };
        let request = Some(Request::start(registry, &action, register)?);
        Ok(Registration { request, header })
    }

    /// Returns the header of the records. After an error, call it again.
    pub(super) fn poll_header(&mut self) -> Result<&[u8], ConnectError> {
        if let Some(request) = &self.request {
            self.header[1..5].copy_from_slice(&request.poll()?.to_be_bytes());
            self.request = None;
        }
        Ok(&self.header)
    }
}
