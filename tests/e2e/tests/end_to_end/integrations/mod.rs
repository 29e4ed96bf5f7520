//! Real monitors, web servers and firewalls work when they are set up as the guides say.

mod bans;
mod inventory;
mod monitors;
mod recipes;
pub(crate) mod sensors;
