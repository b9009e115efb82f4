//! `proffer state`: reads and writes the replicated state of frameworks.

use std::io::{self, IsTerminal as _, Read};

use proffer_sdk::state::{Change, Entry, Key, Outcome};
use serde::Serialize;

use super::{ClusterArgs, OrFail, OutputArgs};
use crate::exit::Failure;
use crate::output::{self, Format, columns};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum StateCommand {
    /// List the keys of a namespace.
    Ls {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        output: OutputArgs,
        /// Namespace, such as `framework/<id>`.
        namespace: String,
        /// Prefix of the keys.
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Print the value of a key. Control characters are escaped on a terminal.
    Get {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        output: OutputArgs,
        /// Namespace of the key.
        namespace: String,
        /// Name of the key.
        key: String,
    },
    /// Set the value of a key.
    Put {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Namespace of the key.
        namespace: String,
        /// Name of the key.
        key: String,
        /// Value; `-` reads standard input.
        value: String,
        #[command(flatten)]
        condition: Condition,
    },
    /// Delete a key.
    Rm {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Namespace of the key.
        namespace: String,
        /// Name of the key.
        key: String,
        #[command(flatten)]
        condition: Condition,
    },
    /// Print all keys and then every change, until Ctrl-C. JSON has one line per change, and YAML one document.
    Watch {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        output: OutputArgs,
        /// Namespace.
        namespace: String,
        /// Prefix of the keys.
        #[arg(default_value = "")]
        prefix: String,
    },
}

/// Compare-and-set condition of a write.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Condition {
    /// Change the key only if it has this version; 0 means that it must not exist.
    #[arg(long, value_name = "VERSION")]
    expect: Option<u64>,
}

#[derive(Debug, Serialize)]
struct KeyRow {
    key: String,
    version: u64,
}

columns!(row: KeyRow {
    "KEY" => row.key,
    "VERSION" => row.version,
});

/// The machine-readable form of an entry.
#[derive(Debug, Serialize)]
struct EntryObject {
    key: String,
    version: Option<u64>,
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value in hexadecimal, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
}

impl EntryObject {
    fn from_entry(entry: Entry) -> Self {
        let text = std::str::from_utf8(&entry.value).ok().map(str::to_owned);
        let hex = || proffer_units::hex(&entry.value);
        EntryObject {
            value_hex: text.is_none().then(hex),
            value: text,
            key: entry.key,
            version: Some(entry.version),
            deleted: false,
        }
    }

    fn deleted(key: String, version: Option<u64>) -> Self {
        EntryObject {
            key,
            version,
            value: None,
            value_hex: None,
            deleted: true,
        }
    }
}

pub(crate) async fn run(command: StateCommand) -> Result<(), Failure> {
    match command {
        StateCommand::Ls {
            cluster,
            output,
            namespace,
            prefix,
        } => {
            let keys = cluster.state(namespace).keys(prefix).await;
            let row = |key: Key| KeyRow {
                key: key.name,
                version: key.version,
            };
            let rows: Vec<KeyRow> = keys.or_fail(&cluster)?.into_iter().map(row).collect();
            Ok(output::print(output.output, &rows)?)
        }
        StateCommand::Get {
            cluster,
            output,
            namespace,
            key,
        } => {
            let entry = cluster.state(namespace).get(key.as_str()).await;
            let entry = entry.or_fail(&cluster)?;
            let entry = entry.ok_or_else(|| Failure::not_found(format!("there is no key `{key}`")))?;
            match output.output {
                Format::Table if io::stdout().is_terminal() => {
                    output::bytes(output::printable(&String::from_utf8_lossy(&entry.value)).as_bytes())?
                }
                Format::Table => output::bytes(&entry.value)?,
                format => output::record(format, &EntryObject::from_entry(entry))?,
            };
            Ok(())
        }
        StateCommand::Put {
            cluster,
            namespace,
            key,
            value,
            condition,
        } => {
            let value = match value.as_str() {
                "-" => read_input()?,
                _ => value.into_bytes(),
            };
            let state = cluster.state(namespace);
            let outcome = match condition.expect {
                None => state.put(key, value).await.map(|version| Outcome::Done { version }),
                Some(version) => state.compare_and_set(key, version, value).await,
            };
            let version = written_version(outcome.or_fail(&cluster)?)?;
            eprintln!("written as version {version}");
            Ok(())
        }
        StateCommand::Rm {
            cluster,
            namespace,
            key,
            condition,
        } => {
            let state = cluster.state(namespace);
            let Some(version) = condition.expect else {
                return state.delete(key).await.or_fail(&cluster);
            };
            written_version(state.compare_and_delete(key, version).await.or_fail(&cluster)?).map(drop)
        }
        StateCommand::Watch {
            cluster,
            output,
            namespace,
            prefix,
        } => watch(&cluster, &output, namespace, prefix).await,
    }
}

async fn watch(cluster: &ClusterArgs, output: &OutputArgs, namespace: String, prefix: String) -> Result<(), Failure> {
    let mut watch = cluster.state(namespace).watch(prefix);
    loop {
        let object = match watch.next().await.or_fail(cluster)? {
            Change::Put(entry) => EntryObject::from_entry(entry),
            Change::Deleted { key, version } => EntryObject::deleted(key, version),
            Change::Current => continue,
        };
        let is_open = match output.output {
            Format::Table => {
                let version = output::or_dash(object.version);
                let value = match &object {
                    EntryObject { deleted: true, .. } => "(deleted)",
                    EntryObject { value: Some(text), .. } => text,
                    _ => "(bytes)",
                };
                output::lines([format!("{version}  {}  {value}", object.key)])?
            }
            format => output::record(format, &object)?,
        };
        if !is_open {
            return Ok(());
        }
    }
}

/// Returns the new version, or a failure for a conflict or an unknown outcome.
fn written_version(outcome: Outcome) -> Result<u64, Failure> {
    let describe_current = |present: Option<Entry>| match present {
        Some(entry) => format!("the key has version {}", entry.version),
        None => "the key does not exist".to_owned(),
    };
    match outcome {
        Outcome::Done { version } => Ok(version),
        Outcome::Conflict { present } => Err(Failure::rejected(describe_current(present))),
        Outcome::Unknown { present } => {
            let current = describe_current(present);
            let text = format!("the response was lost, so the change may have been applied; {current} now");
            Err(Failure::failed(text))
        }
    }
}

fn read_input() -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    io::stdin().lock().read_to_end(&mut value)?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_text_where_it_is_and_hexadecimal_where_not() {
        let entry = |value: &'static [u8]| Entry {
            key: "k".into(),
            value: value.into(),
            version: 3,
        };
        let json = |object| serde_json::to_string(&object).expect("plain data");
        assert_eq!(
            json(EntryObject::from_entry(entry(b"v"))),
            r#"{"key":"k","version":3,"value":"v"}"#
        );
        assert_eq!(
            json(EntryObject::from_entry(entry(b"\xff\x00"))),
            r#"{"key":"k","version":3,"value_hex":"ff00"}"#
        );
        let deleted = EntryObject::deleted("k".into(), None);
        assert_eq!(json(deleted), r#"{"key":"k","version":null,"deleted":true}"#);
    }
}
