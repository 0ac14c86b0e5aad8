//! A task gets no more of its node than it was given, whatever it does.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, PATIENCE, Program, View};
use fake_nvml::{FakeNvml, Gpu, Scenario};
use gpuvine::api::JobStatus;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::security::isolation::{SOMEBODY, as_somebody};
use crate::support::{code, gpuvine, mesh, program, skipped, text};

/// Gives a program a `/dev` with the files of three GPUs. Each reads as zeros.
const FAKE_GPUS: &str = r#"
set -e
mount -t tmpfs -o mode=755 fake /mnt
for file in null zero full random urandom tty; do cp -a "/dev/$file" /mnt; done
ln -s /proc/self/fd /mnt/fd
ln -s /proc/self/fd/1 /mnt/stdout
ln -s /proc/self/fd/2 /mnt/stderr
mkdir /mnt/shm /mnt/dri /mnt/nvidia-caps
chmod 1777 /mnt/shm
for file in nvidiactl nvidia0 nvidia1 nvidia2 nvidia-caps/nvidia-cap7 dri/card0 dri/renderD128; do
    mknod -m 666 "/mnt/$file" c 1 5
done
mount --move /mnt /dev
exec "$@"
"#;

/// Prints the device files that it can open, even without its variables and after it has tried to
/// get the others back.
const OPEN_ALL: &str = r#"
echo "$CUDA_VISIBLE_DEVICES"
exec env -i PATH="$PATH" sh -c '
    try="head -c1 /dev/nvidia0 >/dev/null 2>&1"
    sh -c "$try" || unshare -Urm sh -c "umount /dev/nvidia0; $try && echo all of them" 2>/dev/null
    for file in /dev/nvidia* /dev/nvidia-caps/* /dev/dri/*; do
        head -c1 "$file" >/dev/null 2>&1 && echo "$file"
    done; true'
"#;

/// A mesh of one node with these GPUs and their device files, if they can be made here. `prepare`
/// is another script, which runs after `FAKE_GPUS`.
async fn mesh_with_files(as_root: bool, prepare: &str, gpus: Vec<Gpu>) -> Option<(Mesh, FakeNvml)> {
    if !rustix::process::geteuid().is_root() {
        skipped("a test with fake device files: only root can make them");
        return None;
    }
    let mut mesh = Mesh::empty().unwrap();
    std::fs::set_permissions(mesh.root(), Permissions::from_mode(0o777)).unwrap();
    let Program { path, prefix } = if as_root { program() } else { as_somebody(&mesh) };
    let shell = ["--mount", "sh", "-c", FAKE_GPUS, "sh", "sh", "-c", prepare, "sh"].map(Into::into);
    let prefix = shell.into_iter().chain([path.into()]).chain(prefix).collect();
    let program = Program { path: "unshare".into(), prefix };
    let node = Node::new(&program, mesh.root(), "alpha", &[]);
    std::fs::create_dir(&node.dir).unwrap();
    let driver = FakeNvml::new(&node.dir, &Scenario::new(gpus)).unwrap();
    let config = format!("nvml_library = {:?}\n", driver.library());
    std::fs::write(node.dir.join("config.toml"), config).unwrap();
    if !as_root {
        for entry in std::fs::read_dir(&node.dir).unwrap() {
            chown(entry.unwrap().path(), Some(SOMEBODY), Some(SOMEBODY)).unwrap();
        }
        chown(&node.dir, Some(SOMEBODY), Some(SOMEBODY)).unwrap();
    }
    mesh.join(node).await.unwrap();
    Some((mesh, driver))
}

/// Before the fix, a task only had to unset its variables to use the GPUs of others.
#[deadline::test]
async fn a_task_can_open_only_its_own_gpus() {
    for as_root in [true, false] {
        // The numbers of the files are in another order than the GPUs.
        let gpu = |index: u32| Gpu { minor: Some(2 - index), ..Gpu::new(&format!("GPU-{index}")) };
        let gpus = [0, 1, 2].map(gpu).into();
        let Some((mesh, _)) = mesh_with_files(as_root, "exec \"$@\"", gpus).await else { return };
        let alpha = &mesh.nodes[0];
        let mut seen = Vec::new();
        for gpus in ["1", "2", "0", "3"] {
            let run = ["run", "-q", "-G", gpus, "--", "sh", "-c", OPEN_ALL];
            let output = gpuvine(alpha, &run, b"").await;
            assert_eq!(code(&output), 0, "{}", text(&output.stderr));
            seen.push(text(&output.stdout));
        }
        let always = "/dev/nvidiactl\n";
        let wanted = [
            format!("0\n/dev/nvidia2\n{always}"),
            format!("0,1\n/dev/nvidia1\n/dev/nvidia2\n{always}"),
            format!("-1\n{always}"),
            format!("0,1,2\n/dev/nvidia0\n/dev/nvidia1\n/dev/nvidia2\n{always}"),
        ];
        assert_eq!(seen, wanted);
        let missing = alpha.client().nodes().await.unwrap().remove(0).not_enforced;
        assert!(!missing.iter().any(|it| it == "GPUs"), "{missing:?}");
        mesh.stop().await.unwrap();
    }
}

/// Adds the files of NVIDIA's driver for graphics, as on Ubuntu, where `/etc/nvidia` is missing.
const FAKE_GRAPHICS: &str = r#"
set -e
mount -t tmpfs -o mode=755 fake /mnt
mkdir -p /mnt/bin /mnt/share/nvidia
echo kept > /mnt/share/nvidia/nvoptix.bin
install /bin/true /mnt/bin/nvidia-modprobe
for folder in bin share; do
    mount -t overlay -o lowerdir=/mnt/$folder:/usr/$folder fake /usr/$folder
done
exec "$@"
"#;

#[deadline::test]
#[ignore = "slow"]
async fn libraries_for_graphics_are_told_the_gpus_of_their_task() {
    for as_root in [true, false] {
        let gpu = |index: u32| Gpu { minor: Some(2 - index), ..Gpu::new(&format!("GPU-{index}")) };
        let gpus = [0, 1, 2].map(gpu).into();
        let Some((mesh, _)) = mesh_with_files(as_root, FAKE_GRAPHICS, gpus).await else { return };
        let script = "cat /usr/share/nvidia/*; [ -x /usr/bin/nvidia-modprobe ] || echo covered";
        let run = ["run", "-q", "-G2", "--", "sh", "-c", script];
        let profile = concat!(
            r#"{"profiles":[{"name":"gpuvine","settings":["EGLVisibleDGPUDevices",0x6]}],"#,
            r#""rules":[{"pattern":[],"profile":"gpuvine"}]}"#
        );
        let covered = if as_root { "" } else { "covered\n" };
        assert_eq!(
            mesh.nodes[0].output(&run).await.unwrap(),
            format!("{profile}\nkept\n{covered}")
        );
        mesh.stop().await.unwrap();
    }
}

/// Before the fix, it could use the GPU.
#[deadline::test]
#[ignore = "slow"]
async fn a_running_task_does_not_get_a_gpu_that_appears() {
    let gpus = [Gpu::new("GPU-0"), Gpu { minor: Some(3), ..Gpu::new("GPU-1") }];
    let without = gpus[..1].to_vec();
    let Some((mesh, driver)) = mesh_with_files(true, "exec \"$@\"", without).await else { return };
    let alpha = &mesh.nodes[0];
    let script = "echo; until head -c1 /dev/nvidia3 >/dev/null; do sleep 0.05; done; echo open; \
                  while head -c1 /dev/nvidia3 >/dev/null; do sleep 0.05; done; echo hidden";
    let mut run = alpha.gpuvine(&["run", "-q", "-G0", "--", "sh", "-c", script]);
    let mut run = run.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
    said.next_line().await.unwrap();
    let file = format!("/proc/{}/root/dev/nvidia3", alpha.pid().unwrap());
    let mut make = std::process::Command::new("mknod");
    assert!(make.args(["-m", "666", &file, "c", "1", "5"]).status().unwrap().success());
    assert_eq!(said.next_line().await.unwrap().unwrap(), "open");
    driver.play(&Scenario::new(gpus)).unwrap();
    assert_eq!(alpha.client().live_gpus().await.unwrap().len(), 2);
    // Without the fix, it would go on for ever.
    let hidden = tokio::time::timeout(PATIENCE, said.next_line()).await.unwrap();
    assert_eq!(hidden.unwrap().unwrap(), "hidden");
    run.wait().await.unwrap();
    // The next task of this supervisor gets both.
    let output = gpuvine(alpha, &["run", "-q", "-G2", "--", "sh", "-c", OPEN_ALL], b"").await;
    assert_eq!(text(&output.stdout), "0,1\n/dev/nvidia0\n/dev/nvidia3\n/dev/nvidiactl\n");
    mesh.stop().await.unwrap();
}

/// Describes the files of a slice on each of two GPUs, as the driver does.
const FAKE_SLICES: &str = r#"
set -e
mount -t tmpfs fake /proc/driver
for gpu in 0 1; do
    slice=/proc/driver/nvidia/capabilities/gpu$gpu/mig/gi1
    mkdir -p $slice/ci0
    echo "DeviceFileMinor: 1$gpu" > $slice/access
    echo "DeviceFileMinor: 2$gpu" > $slice/ci0/access
    for file in 1$gpu 2$gpu; do mknod -m 666 /dev/nvidia-caps/nvidia-cap$file c 1 5; done
done
exec "$@"
"#;

/// SchedMD/slurm 22.05: the number of a GPU's file was taken for its index.
#[deadline::test]
#[ignore = "slow"]
async fn a_task_can_open_only_its_own_slice() {
    let gpu = |index: u32| {
        let slices = Some(vec![Some(Gpu::new(&format!("MIG-{index}")))]);
        Gpu { minor: Some(1 - index), slices, ..Gpu::new(&format!("GPU-{index}")) }
    };
    let gpus = [0, 1].map(gpu).into();
    let Some((mesh, _)) = mesh_with_files(true, FAKE_SLICES, gpus).await else { return };
    let alpha = &mesh.nodes[0];
    // Both run at the same time: each waits until the other has started.
    let meet = "mkdir -p $1; touch $1/$CUDA_VISIBLE_DEVICES; \
                until [ $(ls $1 | wc -l) = 2 ]; do sleep 0.1; done; exec sh -c \"$0\"";
    let folder = mesh.root().join("meet");
    let run = ["run", "-q", "--", "sh", "-c", meet, OPEN_ALL, folder.to_str().unwrap()];
    let (one, two) = tokio::join!(gpuvine(alpha, &run, b""), gpuvine(alpha, &run, b""));
    let mut seen = [text(&one.stdout), text(&two.stdout)];
    seen.sort_unstable();
    let wanted = |index, minor| {
        let caps = "/dev/nvidia-caps/nvidia-cap";
        format!("MIG-{index}\n/dev/nvidia{minor}\n/dev/nvidiactl\n{caps}1{minor}\n{caps}2{minor}\n")
    };
    assert_eq!(seen, [wanted(0, 1), wanted(1, 0)], "{}", text(&one.stderr));
    mesh.stop().await.unwrap();
}

/// A mesh of one node, if that enforces these limits here.
async fn mesh_with(limits: &[&str]) -> Option<Mesh> {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let missing = mesh.nodes[0].client().nodes().await.unwrap().remove(0).not_enforced;
    if !limits.iter().any(|limit| missing.iter().any(|missing| missing == limit)) {
        return Some(mesh);
    }
    skipped(&format!("a test of limits: not enforced here: {}", missing.join(", ")));
    mesh.stop().await.unwrap();
    None
}

/// spur and others: a job that was killed for its memory only said `signal 9`.
#[deadline::test]
async fn a_task_that_uses_too_much_memory_says_so() {
    let Some(mesh) = mesh_with(&["memory"]).await else { return };
    let alpha = &mesh.nodes[0];
    // `tail` keeps all of a line. The shell itself is not killed.
    for script in ["exec tail -n1 /dev/zero", "tail -n1 /dev/zero || exit 3"] {
        let output = gpuvine(alpha, &["run", "--mem", "64M", "--", "sh", "-c", script], b"").await;
        let told = text(&output.stderr);
        assert!(told.contains("used more than its 64M of memory"), "{told}");
        assert_eq!(code(&output), 137, "{told}");
    }
    // What earlier tasks have left in memory does not count.
    let left = "head -c 100M /dev/zero > /dev/shm/left";
    assert_eq!(code(&gpuvine(alpha, &["run", "-q", "--", "sh", "-c", left], b"").await), 0);
    let output = gpuvine(alpha, &["run", "-q", "--mem", "64M", "--", "true"], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// Ray reads only the topmost group, and planned with the memory of the node.
#[deadline::test]
async fn a_task_finds_its_memory_limit_where_a_container_would() {
    let Some(mesh) = mesh_with(&["memory"]).await else { return };
    let script = "cd /sys/fs/cgroup; cat memory.max 2>/dev/null || cat memory/memory.limit_in_bytes
        cut -d: -f3 /proc/self/cgroup | sort -u";
    let limited = ["run", "-q", "--mem", "64M", "--", "sh", "-c", script];
    assert_eq!(mesh.nodes[0].output(&limited).await.unwrap(), "67108864\n/\n");

    let next = mesh.nodes[0].output(&["run", "-q", "--", "sh", "-c", script]).await.unwrap();
    assert!(!next.contains("67108864"), "{next}");
    mesh.stop().await.unwrap();
}

/// The kernel kills by this score when the node lacks memory. `tests/e2e/years` lets that happen.
#[deadline::test]
#[ignore = "slow"]
async fn a_task_that_has_asked_for_no_memory_is_killed_before_one_that_has() {
    let Some(mesh) = mesh_with(&["memory"]).await else { return };
    let score = async |options: &[&str]| {
        let line = [&["run"], options, &["--", "cat", "/proc/self/oom_score_adj"]].concat();
        mesh.nodes[0].output(&line).await.unwrap().trim().parse::<i32>().unwrap()
    };
    let own: i32 =
        std::fs::read_to_string("/proc/self/oom_score_adj").unwrap().trim().parse().unwrap();
    assert!(score(&[]).await >= 500);
    assert_eq!(score(&["--mem", "640M"]).await, (own.max(0) + 100).min(1_000));
    mesh.stop().await.unwrap();
}

/// Before the fix, the kernel chose the neighbour, because it had the largest process.
#[deadline::test]
#[ignore = "slow"]
async fn the_task_with_the_most_memory_is_killed_first_wherever_it_has_that() {
    let Some(mesh) = mesh_with(&["memory"]).await else { return };
    let alpha = &mesh.nodes[0];
    // `tail` keeps all of a line, and prints nothing before its input ends.
    let hold = |size: &str| format!("(head -c {size} /dev/zero; exec sleep 1000) | tail -n1 &");
    let tell = "while sleep 0.2; do cat /proc/$!/oom_score_adj; done";
    let shared = "f=/dev/shm/$GPUVINE_JOB_ID; exec 3>$f; rm $f; head -c 300M /dev/zero >&3;";
    let scripts = [
        ("neighbour", hold("100M")),
        ("workers", hold("40M").repeat(5)),
        ("shared", format!("{shared} {}", hold("1M"))),
    ];
    for (name, script) in &scripts {
        let script = format!("{script} {tell}");
        alpha.output(&["submit", "-G0", "-J", name, "--", "sh", "-c", &script]).await.unwrap();
    }
    let score = async |name: &str| {
        let last = gpuvine(alpha, &["logs", "--tail", "1", name], b"").await;
        text(&last.stdout).trim().parse::<u32>().ok()
    };
    let mut scores = Vec::new();
    let is_ordered = |scores: &[Option<u32>]| {
        scores.first().is_some_and(Option::is_some) && scores.is_sorted_by(|a, b| a < b)
    };
    let ordered = async {
        while !is_ordered(&scores) {
            scores = vec![score("neighbour").await, score("workers").await, score("shared").await];
        }
    };
    let ordered = tokio::time::timeout(PATIENCE, ordered).await;
    assert!(ordered.is_ok(), "{scores:?}");
    for (name, _) in scripts {
        alpha.output(&["cancel", "--now", name]).await.unwrap();
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_number_of_processes_of_a_task_is_limited() {
    let Some(mesh) = mesh_with(&["processes"]).await else { return };
    let script = "cat /sys/fs/cgroup/pids$(sed -n s/.*:pids://p /proc/self/cgroup)/pids.max || \
                  cat /sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup)/pids.max";
    let output = gpuvine(&mesh.nodes[0], &["run", "-q", "--", "sh", "-c", script], b"").await;
    let limit: u32 = text(&output.stdout).trim().parse().expect("a number");
    assert!((1_000..=32_768).contains(&limit), "{limit}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn cpus_are_kept_for_the_jobs_that_ask_for_them() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let cpus = alpha.client().nodes().await.unwrap()[0].cpus.to_string();
    let show = "echo $OMP_NUM_THREADS; exec sleep 1000";
    let first = ["submit", "--name", "first", "-c", &cpus, "--", "sh", "-c", show];
    alpha.output(&first).await.unwrap();
    let running = |name: &'static str| {
        move |view: &View| {
            let mut jobs = view.jobs.iter();
            jobs.any(|job| job.name == name && job.state == JobStatus::Running).then_some(())
        }
    };
    alpha.until("the first runs", running("first")).await.unwrap();
    alpha.output(&["submit", "--name", "second", "-c1", "--", "sleep", "1000"]).await.unwrap();
    let reason = |view: &View| {
        let mut jobs = view.jobs.iter();
        jobs.find(|job| job.name == "second" && job.state == JobStatus::Waiting)?.reason.clone()
    };
    let reason = alpha.until("the second waits", reason).await.unwrap();
    let lack = "1 of 2 matching GPUs free, but no node has 1 of them and 1 CPU left";
    assert!(reason.starts_with(lack), "{reason}");
    let why = alpha.output(&["why", "second"]).await.unwrap();
    assert!(
        why.starts_with("waits for 1 GPU and 1 CPU:\n  alpha has 1 of 2 GPUs free, 0 CPUs"),
        "{why}"
    );
    // Jobs that ask for none do not wait.
    let plain = gpuvine(alpha, &["run", "-q", "-G0", "--", "true"], b"").await;
    assert_eq!(code(&plain), 0, "{}", text(&plain.stderr));
    alpha.output(&["cancel", "first"]).await.unwrap();
    alpha.until("the second runs", running("second")).await.unwrap();
    assert_eq!(alpha.output(&["logs", "first"]).await.unwrap(), format!("{cpus}\n"));
    let never = gpuvine(alpha, &["run", "-c", "5000", "--", "true"], b"").await;
    let told = text(&never.stderr);
    assert!(told.contains("no node in the mesh has 1 GPU and 5000 CPUs"), "{told}");
    mesh.stop().await.unwrap();
}
