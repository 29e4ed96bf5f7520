//! Runs past records through the processor again, for the commands `backtest` and `verify`. Nothing is published.

mod alignment;
pub mod changelog;
pub mod comparison;
pub mod replay;
mod routines;
