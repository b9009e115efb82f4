//! Whole masters: in this process where their insides must be set, as programs where they must be killed.

mod agent_link;
mod cluster;
mod common;
mod durability;
mod formation;
mod group;
mod guard;
mod metrics;
mod openapi;
mod operator_events;
mod operator_http;
mod pages;
mod plain;
mod polled;
mod program;
mod scheduler_api;
mod scheduler_http;
mod slow_reader;
mod state_calls;
mod tools;
