//! A program written against the first release. **Do not adapt it**: where it no longer compiles or passes, a later
//! release has broken the programs of its users.
//!
//! [`links`] is a scenario with rules of its own, [`visits`] a processor that does not vote, `programs` what a `main`
//! calls.

pub mod links;
// Private, so that the compiler checks the calls without generating the code of a whole service.
#[expect(dead_code, reason = "only the compiler checks it")]
mod programs;
pub mod visits;

#[cfg(test)]
mod settings;
#[cfg(test)]
mod tests;
