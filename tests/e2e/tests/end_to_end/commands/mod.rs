//! The commands that export, replace, replay and verify the state give the right result, even if they are interrupted.

mod backtest;
mod rules_in_force;
mod snapshots;
mod verify;
