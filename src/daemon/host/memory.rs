//! Reads how much memory the machine has, how much is free, and how many CPUs there are.

use std::path::Path;

/// For both versions of control groups: the files with the limit and the use of a container's
/// memory, and the line in `memory.stat` with the cache that can be freed. The topmost group of a
/// machine has no limit.
const LIMITS: [[&str; 3]; 2] = [
    ["memory.max", "memory.current", "inactive_file"],
    ["memory/memory.limit_in_bytes", "memory/memory.usage_in_bytes", "total_inactive_file"],
];

/// Total and available memory in bytes, of the machine or of the container. Available memory
/// includes caches that can be freed. (0, 0) on systems without `/proc/meminfo`.
pub(crate) fn memory() -> (u64, u64) {
    let machine = std::fs::read_to_string("/proc/meminfo").map_or((0, 0), |text| parse(&text));
    limited(machine, Path::new("/sys/fs/cgroup"))
}

/// Applies the limit of the topmost control group. `/proc/meminfo` shows that of the host.
fn limited((total, available): (u64, u64), groups: &Path) -> (u64, u64) {
    let read = |file: &Path| std::fs::read_to_string(file).unwrap_or_default();
    let number = |file: &str| read(&groups.join(file)).trim().parse::<u64>().ok();
    let of_container = LIMITS.iter().find_map(|[limit, used, cache]| {
        let most = number(limit).filter(|most| *most < total)?;
        let stat = read(&groups.join(limit).with_file_name("memory.stat"));
        let cache = stat.lines().find_map(|line| line.strip_prefix(cache)?.trim().parse().ok());
        let used = number(used).unwrap_or(0).saturating_sub(cache.unwrap_or(0));
        Some((most, most.saturating_sub(used).min(available)))
    });
    of_container.unwrap_or((total, available))
}

/// Logical CPUs that this process may use.
pub(crate) fn cpus() -> u32 {
    let cpus = std::thread::available_parallelism();
    cpus.map_or(1, |cpus| u32::try_from(cpus.get()).unwrap_or(u32::MAX))
}

fn parse(meminfo: &str) -> (u64, u64) {
    let bytes = |key: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
        let kib = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
        kib.unwrap_or(0).saturating_mul(1024)
    };
    (bytes("MemTotal"), bytes("MemAvailable"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_has_only_the_memory_of_its_control_group() {
        let groups = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::write(groups.path().join(name), text).unwrap();
            limited((1_000, 900), groups.path())
        };
        assert_eq!(write("memory.max", "max\n"), (1_000, 900));
        write("memory.current", "70\n");
        write("memory.stat", "anon 30\ninactive_file 40\n");
        assert_eq!(write("memory.max", "100\n"), (100, 70));
    }

    #[test]
    fn what_is_available_is_more_than_what_is_free() {
        let text =
            "MemTotal:       16 kB\nMemFree:         2 kB\nMemAvailable:    9 kB\nBuffers: 1 kB\n";
        assert_eq!(parse(text), (16 << 10, 9 << 10));
        assert_eq!(parse("MemTotal: lots"), (0, 0));
    }
}
