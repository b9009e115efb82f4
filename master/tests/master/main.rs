//! Integration tests of the master: in-process where a test needs its internals, and as a child process where it must
//! be killed.

mod agent_link;
mod cluster;
mod common;
mod durability;
mod formation;
mod fuzz;
mod group;
mod guard;
mod metrics;
mod openapi;
mod operator_events;
mod operator_http;
mod overload;
mod pages;
mod plain;
mod polled;
mod program;
mod scheduler_api;
mod scheduler_http;
mod simulated_network;
mod slow_reader;
mod state_calls;
mod tools;
