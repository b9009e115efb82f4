//! An in-memory implementation of the masters' key-value store (the framework state), for the fake master.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use proffer_proto::state::{
    Answer, Call, Conflict, Current, Deleted, Done, Entry, Event, Got, List, Listed, Watch, answer, call, event,
};
use tokio::sync::mpsc;
use tonic::Status;

const NAMESPACE_BYTES_MAX: usize = 256;
const KEY_BYTES_MAX: usize = 1024;
const VALUE_BYTES_MAX: usize = 1 << 20;
const LIST_DEFAULT: usize = 1000;
const LIST_BYTES_MAX: usize = (4 << 20) - 1024;

type EventSender = mpsc::UnboundedSender<Result<Event, Status>>;

/// Shared by the masters of one cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct FakeState(Arc<Mutex<Store>>);

#[derive(Debug, Default)]
struct Store {
    /// By namespace and key.
    entries: BTreeMap<(String, String), (Bytes, u64)>,
    version: u64,
    watchers: Vec<Watcher>,
    /// Faults to inject into the next calls.
    faults: VecDeque<InjectedFault>,
}

#[derive(Debug)]
struct Watcher {
    watch: Watch,
    events: EventSender,
}

/// An injected fault.
#[derive(Debug)]
pub(super) enum InjectedFault {
    /// The call is rejected.
    Refused(Status),
    /// A write is applied, but its response is lost.
    ResponseLost,
}

impl FakeState {
    fn lock(&self) -> MutexGuard<'_, Store> {
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Queues a fault to inject into a later call.
    pub(super) fn inject_fault(&self, fault: InjectedFault) {
        self.lock().faults.push_back(fault);
    }

    pub(super) fn break_watches(&self) {
        self.lock().watchers.clear();
    }

    pub(super) fn submit(&self, call: Call) -> Result<Answer, Status> {
        let mut store = self.lock();
        check_namespace(&call.namespace)?;
        let body = call.body.ok_or_else(|| Status::invalid_argument("`body` is missing"))?;
        // A scheduler reads its capacity in the background, which must not consume an injected fault.
        if matches!(&body, call::Body::Get(get) if get.key == proffer_proto::internal::shares::CAPACITY_KEY) {
            let body = Some(answer::Body::Got(Got { entry: None }));
            return Ok(Answer { body });
        }
        let writes = matches!(body, call::Body::Put(_) | call::Body::Delete(_));
        let fault = match store.faults.front() {
            Some(InjectedFault::ResponseLost) if !writes => None,
            _ => store.faults.pop_front(),
        };
        if let Some(InjectedFault::Refused(status)) = fault {
            return Err(status);
        }
        let answer = store.execute(call.namespace, body)?;
        match fault {
            Some(InjectedFault::ResponseLost) => Err(Status::unavailable(
                "the fake master dropped the response, as the test requested",
            )),
            _ => Ok(Answer { body: Some(answer) }),
        }
    }

    pub(super) fn watch(&self, watch: Watch) -> Result<mpsc::UnboundedReceiver<Result<Event, Status>>, Status> {
        check_namespace(&watch.namespace)?;
        let mut store = self.lock();
        let (events, receiver) = mpsc::unbounded_channel();
        let watcher = Watcher { watch, events };
        let entries = store.range(&watcher.watch.namespace, watcher.watch.prefix());
        for entry in entries {
            watcher.notify(event::Body::Put(entry));
        }
        watcher.notify(event::Body::Current(Current {}));
        store.watchers.push(watcher);
        Ok(receiver)
    }
}

impl Store {
    fn execute(&mut self, namespace: String, body: call::Body) -> Result<answer::Body, Status> {
        match body {
            call::Body::Get(get) => {
                check_key(&get.key)?;
                let entry = self.entry(&namespace, &get.key);
                Ok(answer::Body::Got(Got { entry }))
            }
            call::Body::List(list) => Ok(answer::Body::Listed(self.list(&namespace, &list))),
            call::Body::Put(put) => {
                check_key(&put.key)?;
                if put.value.len() > VALUE_BYTES_MAX {
                    let text = format!(
                        "`put.value` is {} bytes long; accepted: at most {VALUE_BYTES_MAX}",
                        put.value.len()
                    );
                    return Err(Status::invalid_argument(text));
                }
                Ok(self.write(namespace, put.key, Some(put.value), put.expected_version))
            }
            call::Body::Delete(delete) => {
                check_key(&delete.key)?;
                Ok(self.write(namespace, delete.key, None, delete.expected_version))
            }
        }
    }

    fn write(&mut self, namespace: String, key: String, value: Option<Bytes>, expected: Option<u64>) -> answer::Body {
        let present = self.entry(&namespace, &key);
        let version = present.as_ref().map_or(0, |entry| entry.version);
        if expected.is_some_and(|expected| expected != version) {
            return answer::Body::Conflict(Conflict { entry: present });
        }
        self.version += 1;
        let version = self.version;
        let body = match value {
            Some(value) => {
                self.entries.insert((namespace.clone(), key.clone()), (value, version));
                self.entry(&namespace, &key).map(event::Body::Put)
            }
            None => {
                let removed = self.entries.remove(&(namespace.clone(), key.clone()));
                let key = key.clone();
                removed.map(|_| event::Body::Deleted(Deleted { key, version }))
            }
        };
        if let Some(body) = body {
            let is_affected =
                |watcher: &&Watcher| watcher.watch.namespace == namespace && key.starts_with(watcher.watch.prefix());
            for watcher in self.watchers.iter().filter(is_affected) {
                watcher.notify(body.clone());
            }
        }
        answer::Body::Done(Done { version })
    }

    fn entry(&self, namespace: &str, key: &str) -> Option<Entry> {
        let (value, version) = self.entries.get(&(namespace.to_owned(), key.to_owned()))?;
        Some(Entry {
            key: key.to_owned(),
            value: Some(value.clone()),
            version: *version,
        })
    }

    fn range(&self, namespace: &str, prefix: &str) -> Vec<Entry> {
        let entries = self.entries.iter();
        let wanted = entries.filter(|((of, key), _)| of == namespace && key.starts_with(prefix));
        let entry = |((_, key), (value, version)): (&(String, String), &(Bytes, u64))| Entry {
            key: key.clone(),
            value: Some(value.clone()),
            version: *version,
        };
        wanted.map(entry).collect()
    }

    fn list(&self, namespace: &str, list: &List) -> Listed {
        let limit = list.limit.map_or(LIST_DEFAULT, |limit| limit as usize);
        let (mut listed, mut bytes) = (Listed::default(), 0);
        for mut entry in self.range(namespace, list.prefix()) {
            if list.after.as_ref().is_some_and(|after| entry.key <= *after) {
                continue;
            }
            entry.value.take_if(|_| list.keys_only());
            bytes += entry.key.len() + entry.value.as_ref().map_or(0, Bytes::len) + 32;
            if listed.entries.len() == limit || bytes > LIST_BYTES_MAX {
                listed.more = true;
                break;
            }
            listed.entries.push(entry);
        }
        listed
    }
}

impl Watcher {
    fn notify(&self, body: event::Body) {
        // The watcher may have disconnected.
        let _ = self.events.send(Ok(Event { body: Some(body) }));
    }
}

fn check_namespace(namespace: &str) -> Result<(), Status> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    if (1..=NAMESPACE_BYTES_MAX).contains(&namespace.len()) && namespace.bytes().all(is_valid) {
        return Ok(());
    }
    let text =
        format!("`namespace` is {namespace:?}; accepted: 1 to {NAMESPACE_BYTES_MAX} bytes of `A-Z a-z 0-9 . _ - /`");
    Err(Status::invalid_argument(text))
}

fn check_key(key: &str) -> Result<(), Status> {
    if (1..=KEY_BYTES_MAX).contains(&key.len()) && !key.chars().any(char::is_control) {
        return Ok(());
    }
    let text = format!("`key` is {key:?}; accepted: 1 to {KEY_BYTES_MAX} bytes of UTF-8 without control characters");
    Err(Status::invalid_argument(text))
}
