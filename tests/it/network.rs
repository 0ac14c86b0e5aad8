//! The mesh: how nodes join and reach each other, and what happens if they fail.

mod admission;
mod duplicate;
mod endurance;
mod failover;
mod faults;
mod floods;
pub(crate) mod lan;
mod lost_controllers;
mod months;
pub(crate) mod nat;
mod relay;
pub(crate) mod survival;
