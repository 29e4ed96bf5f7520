//! Runs past records through the processor again, for the commands `backtest` and `verify`. Nothing is published.

pub mod replay;
pub mod verify;
