//! Tests of Kafka sources and sinks. All modules except `apache` use the client library's in-process broker, which
//! needs no Java and can drop or delay single responses.

mod apache;
mod broker;
mod dead_letters;
mod exactly_once;
mod example;
mod keys;
mod options;
mod partitions;
#[cfg(all(feature = "avro", feature = "protobuf"))]
mod schemas;
mod security;
mod sink;
mod source;
mod tables;
mod times;
mod updates;
