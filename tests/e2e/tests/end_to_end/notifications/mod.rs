//! People are notified of each incident and each outage, even if notifiers or receivers fail.

mod applications;
mod catching_up;
mod expected_agents;
mod findings;
mod held_alarms;
mod mail;
mod mail_faults;
mod maintenance;
mod night_on_call;
pub(crate) mod notifiers;
mod receivers;
mod route_fields;
mod watchdog;
