//! Writes to standard error in a way that can neither end nor stop the program.
//!
//! A thread of its own does the writing. Usually the caller waits for that thread, so a line is not lost if the process
//! is killed afterwards. If the reader or the disk is too slow, callers stop waiting until the thread has caught up.
//! Lines that cannot be written, or find no room in the queue, are dropped and counted.

use std::{
    collections::VecDeque,
    fmt::Display,
    io::{self, Write},
    sync::LazyLock,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// How long a caller waits until its line is written.
const WRITE_TIMEOUT: Duration = Duration::from_millis(50);
/// No line is added to a queue of this size.
const QUEUE_BYTES: usize = 1 << 20;

static QUEUE: LazyLock<Mutex<Queue>> = LazyLock::new(Mutex::default);
static ADDED: Condvar = Condvar::new();
static EMPTIED: Condvar = Condvar::new();

#[derive(Default)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    /// The size of the queued lines, and of the line that is being written.
    bytes: usize,
    /// The number of dropped lines that the log does not mention yet.
    lost: u64,
    /// While this is true, callers do not wait.
    is_behind: bool,
    has_thread: bool,
}

/// Standard error. Each call of `write` must pass whole lines, and never fails.
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        add(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a line to standard error. Unlike `eprintln!`, this never panics or hangs.
pub fn complain(line: impl Display) {
    add(format!("{line}\n").into_bytes());
}

/// Writes a line about a command's progress to standard output. Unlike `println!`, this never panics, so a command is
/// not interrupted halfway because its reader has ended.
pub fn say(line: impl Display) {
    drop(writeln!(io::stdout(), "{line}"));
}

/// Waits up to a second until the queued lines are written. Call it before the process ends.
pub fn flush() {
    EMPTIED.wait_while_for(
        &mut QUEUE.lock(),
        |queue| queue.bytes > 0,
        Duration::from_secs(1),
    );
}

fn add(line: Vec<u8>) {
    let mut queue = QUEUE.lock();
    if !queue.has_thread {
        queue.has_thread = thread::Builder::new()
            .name("log".into())
            .spawn(write_lines)
            .is_ok();
    }
    if queue.bytes >= QUEUE_BYTES {
        queue.lost += 1;
        return;
    }
    queue.bytes += line.len();
    queue.lines.push_back(line);
    ADDED.notify_one();
    if !queue.is_behind && EMPTIED.wait_for(&mut queue, WRITE_TIMEOUT).timed_out() {
        queue.is_behind = queue.bytes > 0;
    }
}

fn write_lines() {
    let mut queue = QUEUE.lock();
    loop {
        let Some(line) = queue.lines.pop_front() else {
            queue.is_behind = false;
            EMPTIED.notify_all();
            ADDED.wait(&mut queue);
            continue;
        };
        if MutexGuard::unlocked(&mut queue, || io::stderr().write_all(&line)).is_err() {
            queue.lost += 1;
        } else if queue.lost > 0 && queue.lines.is_empty() {
            let lines = std::mem::take(&mut queue.lost);
            // This thread must not wait for its own line.
            queue.is_behind = true;
            MutexGuard::unlocked(&mut queue, || {
                tracing::warn!(lines, "some log lines could not be written");
            });
        }
        queue.bytes -= line.len();
    }
}
