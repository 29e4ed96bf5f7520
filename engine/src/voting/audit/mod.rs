//! Runs past records through the processor again, for the commands `backtest` and `verify`. Nothing is published.

mod alignment;
#[doc(hidden)]
pub mod changelog;
#[doc(hidden)]
pub mod comparison;
pub mod replay;
mod routines;
