//! Code that masters, agents and schedulers share. This module is not released API: any release may change it.

pub mod fair_semaphore;
pub mod learned_addresses;
pub mod stream_queue;
