//! Kafka in and out, with brokers of this process that follow the protocol and can be broken at will.

mod apache;
mod broker;
mod exactly_once;
mod example;
mod security;
mod sink;
mod source;
mod tables;
mod times;
mod updates;
