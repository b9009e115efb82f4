//! Integration tests of the protocol: its compatibility with Mesos, its JSON form and its secrets.

mod api_table;
mod golden;
mod json_oracle;
mod lenient_json;
mod secrets;
