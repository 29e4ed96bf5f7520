//! The API answers real clients correctly, enforces logins, and stays within its memory under load.

mod access;
mod acknowledgements;
mod bulk_requests;
mod clients;
mod entity_tags;
mod incidents;
mod large_state;
mod logs;
mod metrics;
mod overload;
mod steady_load;
mod writes;
