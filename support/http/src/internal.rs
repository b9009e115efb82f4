//! Code that masters and agents share. This module is not released API: any release may change it.

pub mod stream_queue;
