//! Tests the shipped rule files.

mod address_ban;
mod agents_needed;
mod checks;
mod fields;
mod findings;
mod hold;
mod hosts;
mod late;
mod numbers;
mod site_down;
mod site_flood;
