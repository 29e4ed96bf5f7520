//! Warns if `--memory-mb` is more than the process may use, or less than its state needs.

use std::{fs, path::Path, time::Duration};

use engine::runtime::store::StoreResources;

use crate::budget::HttpBudget;

/// Time between two looks at the reads of the stores.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// The advice is rounded up to a multiple of this, in MiB.
const ADVICE_STEP_MB: usize = 64;

/// Returns once it has said which `--memory-mb` would hold the state, because most lookups of the `stores` go to disk.
pub(crate) async fn advise(stores: &StoreResources, memory_mb: usize) {
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let needed = stores.take_needed_mib().map(HttpBudget::memory_mb_for);
        if let Some(needed_mb) = needed.filter(|needed_mb| *needed_mb > memory_mb) {
            return tracing::warn!(
                memory_mb,
                "most objects are read from disk, which costs CPU time: --memory-mb {} would hold the state of this instance",
                needed_mb.next_multiple_of(ADVICE_STEP_MB)
            );
        }
    }
}

/// Compares the setting with the limits of the process' control groups, which containers and systemd set. The kernel would end
/// the process without a log line.
pub(crate) fn check(memory_mb: usize) {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit_mb = limit_mb(Path::new("/sys/fs/cgroup"), &groups);
    if let Some(limit_mb) = limit_mb.filter(|limit_mb| *limit_mb < memory_mb) {
        tracing::warn!(
            limit_mb,
            memory_mb,
            "the memory limit of this container is below --memory-mb, so the kernel may kill the process under load: \
             raise the limit, or lower --memory-mb"
        );
    }
}

/// The lowest limit of the groups and their parents, in MiB. `groups` is the content of `/proc/self/cgroup`.
fn limit_mb(root: &Path, groups: &str) -> Option<usize> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (folder, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            // Version 1 of control groups.
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let limit = |group: &Path| {
            fs::read_to_string(folder.join(group).join(file))
                .ok()?
                .trim()
                .parse::<u64>()
                .ok()
        };
        Path::new(group.trim_start_matches('/'))
            .ancestors()
            .filter_map(limit)
            .min()
    });
    usize::try_from(limits.min()? >> 20).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_on_the_way_to_the_root_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pod/memory.max", "209715200\n"),
            ("pod/container/memory.max", "max\n"),
            ("free/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "314572800\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        for (groups, expected) in [
            ("0::/pod/container\n", Some(200)),
            ("0::/free\n", None),
            // With version 1, a container sees its own group as the root.
            ("5:cpu:/docker/a\n4:memory:/docker/a\n", Some(300)),
            ("", None),
        ] {
            assert_eq!(limit_mb(root.path(), groups), expected, "{groups}");
        }
    }
}
