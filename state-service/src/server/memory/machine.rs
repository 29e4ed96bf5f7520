//! How much memory the machine and the container have, and the default of `--memory-mb` that follows from that.

use std::{
    fs,
    path::{Path, PathBuf},
};

use streams::store::memory::MIN_MIB;

use super::plan::{BASE_MB, MemoryOrigin};

/// The least that the default leaves free in a container, in MiB. A large body and the freed memory that the allocator keeps
/// do not shrink with the budget.
const MIN_HEADROOM_MB: usize = 96;
/// The limits of a control group: two of version 2, and one of version 1. Above `memory.high`, the kernel throttles the process.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// Sizes in MiB. `None` if there is no such limit, or if it is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Machine {
    /// The memory that this process shares with others: that of the machine, or the limit of a parent control group.
    shared_mb: Option<usize>,
    /// The limit of the process' own control group, which containers and systemd set.
    container_mb: Option<usize>,
}

impl Machine {
    pub(super) fn this() -> Self {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        Self::read(Path::new("/sys/fs/cgroup"), &groups, &meminfo)
    }

    /// `groups` and `meminfo` are the contents of the files in `/proc`. `root` has the control groups.
    fn read(root: &Path, groups: &str, meminfo: &str) -> Self {
        let folders = group_folders(root, groups);
        let mut limits = folders.iter().map(|folder| own_limit_mb(folder));
        let own_mb = limits.next().flatten();
        let inherited = folders.iter().map(|folder| inherited_limit_mb(folder));
        let shared = limits.chain(inherited).chain([total_mb(meminfo)]);
        let shared_mb = shared.flatten().min();
        // Version 1 of control groups writes "no limit" as a huge number.
        let container_mb = own_mb.filter(|own| shared_mb.is_none_or(|shared| *own <= shared));
        Self {
            shared_mb,
            container_mb,
        }
    }

    /// Beyond this, the kernel ends or throttles the process.
    pub(super) fn limit_mb(self) -> Option<usize> {
        self.container_mb.or(self.shared_mb)
    }

    /// The limit that a process with this `memory_mb` needs, if the present one is lower. A large body can add a tenth.
    fn needed_limit_mb(self, memory_mb: usize) -> Option<usize> {
        let needed_mb = (memory_mb + memory_mb / 10).max(MIN_MIB + MIN_HEADROOM_MB);
        (self.limit_mb()? < needed_mb).then_some(needed_mb)
    }

    /// What the operator can do if the limit is too low for `memory_mb`.
    pub(super) fn remedy_for_low_limit(self, memory_mb: usize) -> Option<String> {
        let needed_mb = self.needed_limit_mb(memory_mb)?;
        let remedy = format!("give it at least {needed_mb} MiB");
        let smallest_setting_fits = self.needed_limit_mb(MIN_MIB).is_none();
        if smallest_setting_fits {
            return Some(format!("{remedy}, or lower --memory-mb"));
        }
        Some(remedy)
    }

    /// What the operator can do if the state needs `memory_mb`.
    pub(super) fn advice_for_large_state(self, memory_mb: usize) -> String {
        let advice = format!("--memory-mb {memory_mb} would hold the state of this instance");
        match self.needed_limit_mb(memory_mb) {
            Some(limit_mb) => {
                format!("{advice}, in a container or machine with at least {limit_mb} MiB")
            }
            None => advice,
        }
    }

    /// The default of `--memory-mb`, if this many `processes` share the machine.
    pub(super) fn default_mb(self, processes: usize) -> (usize, MemoryOrigin) {
        if let Some(container_mb) = self.container_mb {
            return (budget_within(container_mb), MemoryOrigin::Container);
        }
        let Some(shared_mb) = self.shared_mb else {
            return (BASE_MB, MemoryOrigin::Minimum);
        };
        let share_mb = shared_mb / processes.max(1);
        if share_mb / 8 > BASE_MB {
            return (share_mb / 8, MemoryOrigin::Machine);
        }
        match budget_within(share_mb) {
            BASE_MB.. => (BASE_MB, MemoryOrigin::Minimum),
            memory_mb => (memory_mb, MemoryOrigin::SmallMachine),
        }
    }
}

/// The largest budget that leaves headroom below `limit_mb`, or else the smallest one.
fn budget_within(limit_mb: usize) -> usize {
    let headroom_mb = (limit_mb / 4).max(MIN_HEADROOM_MB);
    limit_mb.saturating_sub(headroom_mb).max(MIN_MIB)
}

fn total_mb(meminfo: &str) -> Option<usize> {
    let line = meminfo.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kib: usize = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib >> 10)
}

/// The folders of the process' group and of its parents, in this order. With version 1, a container sees its own group as the
/// root, so only folders with a limit file count.
fn group_folders(root: &Path, groups: &str) -> Vec<PathBuf> {
    let mut folders = Vec::new();
    for line in groups.lines() {
        let (mount, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => (root.to_owned(), group),
            [_, "memory", group] => (root.join("memory"), group),
            _ => continue,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        folders.extend(groups.map(|group| mount.join(group)));
    }
    folders.retain(|folder| LIMIT_FILES.iter().any(|name| folder.join(name).exists()));
    folders
}

/// The lowest limit that the group in `folder` has set.
fn own_limit_mb(folder: &Path) -> Option<usize> {
    let read = |name| as_mb(&fs::read_to_string(folder.join(name)).ok()?);
    LIMIT_FILES.into_iter().filter_map(read).min()
}

/// Version 1 also shows the limit of parents that a container cannot see.
fn inherited_limit_mb(folder: &Path) -> Option<usize> {
    let statistics = fs::read_to_string(folder.join("memory.stat")).ok()?;
    let mut lines = statistics.lines();
    as_mb(lines.find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?)
}

fn as_mb(bytes: &str) -> Option<usize> {
    let bytes: u64 = bytes.trim().parse().ok()?;
    usize::try_from(bytes >> 20).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_limit_of_its_own_group_is_for_the_process_alone() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("slice/memory.max", "209715200\n"),
            ("slice/free/memory.max", "max\n"),
            ("slice/container/memory.max", "209715200\n"),
            ("slice/too-large/memory.max", "314572800\n"),
            ("free/memory.max", "max\n"),
            ("throttled/memory.max", "max\n"),
            ("throttled/memory.high", "419430400\n"),
            ("throttled/child/memory.max", "max\n"),
            ("memory/task/memory.limit_in_bytes", "9223372036854771712\n"),
            (
                "memory/task/memory.stat",
                "rss 0\nhierarchical_memory_limit 262144000\n",
            ),
            ("memory/memory.limit_in_bytes", "314572800\n"),
            ("memory/free/memory.limit_in_bytes", "9223372036854771712\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        let meminfo = "MemTotal:        1048576 kB\nMemFree:          524288 kB\n";
        for (groups, shared_mb, container_mb) in [
            ("0::/slice/container\n", 200, Some(200)),
            ("0::/slice/free\n", 200, None),
            ("0::/slice/too-large\n", 200, None),
            ("0::/free\n", 1_024, None),
            ("0::/throttled\n", 1_024, Some(400)),
            ("0::/throttled/child\n", 400, None),
            ("4:memory:/task\n", 250, None),
            ("5:cpu:/docker/a\n4:memory:/docker/a\n", 1_024, Some(300)),
            ("4:memory:/free\n", 300, None),
            ("", 1_024, None),
        ] {
            let expected = Machine {
                shared_mb: Some(shared_mb),
                container_mb,
            };
            let machine = Machine::read(root.path(), groups, meminfo);
            assert_eq!(machine, expected, "{groups}");
        }
    }

    #[test]
    fn the_default_follows_the_container_or_the_machine() {
        use MemoryOrigin::{Container, Minimum, SmallMachine};
        for (shared_mb, container_mb, processes, expected) in [
            (Some(16_384), Some(2_048), 1, (1_536, Container)),
            (Some(16_384), Some(2_048), 5, (1_536, Container)),
            (Some(16_384), Some(400), 1, (300, Container)),
            (Some(16_384), Some(320), 1, (224, Container)),
            (Some(16_384), Some(256), 1, (160, Container)),
            (Some(16_384), Some(64), 1, (160, Container)),
            (Some(16_384), None, 0, (2_048, MemoryOrigin::Machine)),
            (Some(16_384), None, 2, (1_024, MemoryOrigin::Machine)),
            (Some(16_384), None, 5, (576, Minimum)),
            (Some(2_048), None, 1, (576, Minimum)),
            (Some(2_048), None, 6, (245, SmallMachine)),
            (Some(512), None, 1, (384, SmallMachine)),
            (None, None, 1, (576, Minimum)),
        ] {
            let machine = Machine {
                shared_mb,
                container_mb,
            };
            assert_eq!(machine.default_mb(processes), expected, "{machine:?}");
        }
    }

    fn container(container_mb: Option<usize>) -> Machine {
        Machine {
            shared_mb: None,
            container_mb,
        }
    }

    #[test]
    fn a_limit_must_leave_headroom() {
        for (limit_mb, memory_mb, expected) in [
            (None, 576, None),
            (Some(640), 576, None),
            (
                Some(512),
                576,
                Some("give it at least 633 MiB, or lower --memory-mb"),
            ),
            (
                Some(256),
                256,
                Some("give it at least 281 MiB, or lower --memory-mb"),
            ),
            (Some(256), 160, None),
            (Some(200), 160, Some("give it at least 256 MiB")),
        ] {
            let remedy = container(limit_mb).remedy_for_low_limit(memory_mb);
            assert_eq!(remedy.as_deref(), expected, "{limit_mb:?}");
        }
    }

    #[test]
    fn advice_names_the_container_only_if_it_must_grow() {
        let advice = container(Some(256)).advice_for_large_state(640);
        assert!(advice.ends_with("with at least 704 MiB"), "{advice}");
        let advice = container(Some(704)).advice_for_large_state(640);
        assert!(advice.ends_with("of this instance"), "{advice}");
    }
}
