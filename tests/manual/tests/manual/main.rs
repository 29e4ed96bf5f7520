//! Tests of the manual that need no servers. The tutorial and the installation also have end-to-end tests.

#![cfg(test)]

mod links;
mod metrics;
mod readme;
mod release;
mod sources;
mod tour;
mod workflows;
