//! Ready-made tallies and decisions for scenarios: a majority, k of n, and a histogram of numbers.

mod edges;
pub(super) mod histogram;
mod k_of_n;
pub mod majority;
