//! Tests with realistic images, malformed images and faulty registries.

mod archives;
mod disks;
mod faults;
mod fixture;
mod layers;
mod logins;
mod outages;
mod programs;
mod store;
