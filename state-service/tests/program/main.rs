//! Tests that start the program `state-service`, and need no Kafka.

#![cfg(test)]

mod backtest;
mod help;
mod input;
mod log_answers;
mod log_doubts;
mod logs;
mod samples;
