//! Checks the help, the guide and the shipped sample against the code.

mod docs;
mod help;
mod sample;
