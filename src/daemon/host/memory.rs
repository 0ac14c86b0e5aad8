//! Reads how much memory the machine has, how much is free, and how many CPUs there are.

use std::path::Path;

/// For both versions of control groups: the name of the hierarchy, the files with the limit and the
/// use of a group's memory, and the line in `memory.stat` with the cache that can be freed.
const LIMITS: [[&str; 4]; 2] = [
    ["", "memory.max", "memory.current", "inactive_file"],
    ["memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"],
];

/// Total and available memory in bytes: of the machine, the container, or the allocation of Slurm.
/// Available memory includes caches that can be freed. (0, 0) on systems without `/proc/meminfo`.
pub(crate) fn memory() -> (u64, u64) {
    let machine = std::fs::read_to_string("/proc/meminfo").map_or((0, 0), |text| parse(&text));
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let (total, available) = limited(machine, Path::new("/sys/fs/cgroup"), &own);

    // Not all clusters enforce this with control groups.
    let for_cpus = || slurm("SLURM_MEM_PER_CPU")?.checked_mul(slurm("SLURM_CPUS_ON_NODE")?);
    let mebibytes = slurm("SLURM_MEM_PER_NODE").or_else(for_cpus);
    let allocated = mebibytes.map_or(u64::MAX, |mebibytes| mebibytes.saturating_mul(1 << 20));
    (total.min(allocated), available.min(allocated))
}

/// A number that Slurm has set for this process. 0 stands for no limit.
fn slurm(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok().filter(|number| *number > 0)
}

/// Applies the limits of this process's control groups, which `own` lists, and of the groups above
/// them. `/proc/meminfo` shows the memory of the host.
fn limited(machine: (u64, u64), groups: &Path, own: &str) -> (u64, u64) {
    let read = |file: &Path| std::fs::read_to_string(file).unwrap_or_default();
    let number = |file: &Path| read(file).trim().parse::<u64>().ok();
    let (mut total, mut available) = machine;
    for [hierarchy, limit, used, cache] in LIMITS {
        let path = own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == hierarchy).then_some(path)
        });
        for group in Path::new(path.unwrap_or_default().trim_start_matches('/')).ancestors() {
            let group = groups.join(hierarchy).join(group);
            let Some(most) = number(&group.join(limit)).filter(|most| *most < machine.0) else {
                continue;
            };

            let stat = read(&group.join("memory.stat"));
            let cache = stat.lines().find_map(|line| line.strip_prefix(cache)?.trim().parse().ok());
            let used = number(&group.join(used)).unwrap_or(0).saturating_sub(cache.unwrap_or(0));
            (total, available) = (total.min(most), available.min(most.saturating_sub(used)));
        }
    }
    (total, available)
}

/// Logical CPUs that this process may use.
pub(crate) fn cpus() -> u32 {
    let cpus = std::thread::available_parallelism();
    let cpus = cpus.map_or(1, |cpus| cpus.get() as u64);
    let allocated = slurm("SLURM_CPUS_ON_NODE").unwrap_or(u64::MAX);
    u32::try_from(cpus.min(allocated)).unwrap_or(u32::MAX)
}

/// The time for which the machine's CPUs have been idle since its start, all together.
pub(crate) fn idle_cpu_time() -> std::time::Duration {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let secs = uptime.split_whitespace().nth(1).and_then(|secs| secs.parse().ok());
    secs.and_then(|secs| std::time::Duration::try_from_secs_f64(secs).ok()).unwrap_or_default()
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
            limited((1_000, 900), groups.path(), "0::/slurm/job_7\n")
        };
        assert_eq!(write("memory.max", "max\n"), (1_000, 900));
        write("memory.current", "70\n");
        write("memory.stat", "anon 30\ninactive_file 40\n");
        assert_eq!(write("memory.max", "100\n"), (100, 70));
        std::fs::create_dir_all(groups.path().join("slurm/job_7")).unwrap();
        assert_eq!(write("slurm/job_7/memory.max", "80\n"), (80, 70));
    }

    #[test]
    fn what_is_available_is_more_than_what_is_free() {
        let text =
            "MemTotal:       16 kB\nMemFree:         2 kB\nMemAvailable:    9 kB\nBuffers: 1 kB\n";
        assert_eq!(parse(text), (16 << 10, 9 << 10));
        assert_eq!(parse("MemTotal: lots"), (0, 0));
    }
}
