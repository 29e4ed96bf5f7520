//! The commands for operators. They read the topics of an application, and need no running instance.

pub(crate) mod backtest;
pub(crate) mod dead_letters;
pub(crate) mod offline;
pub(crate) mod snapshot;
pub(crate) mod verify;
