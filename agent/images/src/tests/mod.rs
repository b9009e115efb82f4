//! Images as people build them, bad ones, and registries at fault.

mod archives;
mod disks;
mod faults;
mod fixture;
mod layers;
mod logins;
mod outages;
mod programs;
mod store;
