//! `gpuvine doctor` on broken machines: it names each fault with the command that fixes it.

mod hardware;

use std::fs;
use std::path::Path;

use fake_nvml::{Gpu, Scenario, code as nvml};

use crate::network::lan::lan;
use crate::support::host::{Host, with_devices};
use crate::support::{code, text};

const DIR: &str = "var/lib/gpuvine";

fn two_gpus() -> Scenario {
    Scenario::new([0, 1].map(Gpu::numbered))
}

/// Checks that a script with `gpuvine doctor` prints this finding, whose lines are given without
/// their padding, and that only a problem fails it.
async fn expect(host: &Host, user: &str, script: &str, finding: &[&str]) {
    let output = host.try_as(user, script).await;
    let printed = text(&output.stdout);
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let lines: Vec<String> = printed.lines().map(words).collect();
    let is_it =
        |lines: &[String]| lines.iter().zip(finding).all(|(it, start)| it.starts_with(start));
    assert!(lines.windows(finding.len()).any(is_it), "{finding:#?}\n{printed}{output:?}");
    assert_eq!(code(&output), i32::from(printed.contains("PROBLEM")), "{printed}");
}

#[deadline::test]
async fn faults_of_the_driver_and_of_cuda_are_named() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let driver = host.add_driver(DIR, &two_gpus());
    let healthy = host.run_as("root", "gpuvine doctor").await;
    assert!(healthy.contains("it starts as the user of tasks"), "{healthy}");
    let failing =
        |function, code| Scenario { gpus: two_gpus().gpus, ..Scenario::failing(function, code) };
    let second = |gpu| Scenario::new([Gpu::numbered(0), gpu]);
    let cases: [(Scenario, &[&str]); 8] = [
        (
            failing("nvmlInit", nvml::DRIVER_UPDATED),
            &[
                "PROBLEM driver the NVIDIA driver was updated",
                "$ sudo rmmod nvidia_uvm nvidia_drm nvidia_modeset nvidia; sudo nvidia-smi",
            ],
        ),
        (
            failing("nvmlInit", nvml::DRIVER_NOT_LOADED),
            &["PROBLEM driver the NVIDIA driver is not loaded", "$ sudo modprobe nvidia"],
        ),
        (
            failing("cuInit", 802),
            &[
                "PROBLEM Fabric Manager GPUs behind an NVSwitch need it",
                "$ sudo apt install nvidia-fabricmanager-5",
                "$ sudo systemctl enable --now nvidia-fabricmanager",
            ],
        ),
        (
            Scenario { needs_root: true, ..two_gpus() },
            &[
                "PROBLEM CUDA it does not start as the user of tasks",
                "$ sudo chmod a+rw /dev/nvidia*",
            ],
        ),
        (
            second(Gpu::numbered(1).failing("cuInit", 100)),
            &[
                "PROBLEM CUDA it does not show GPU 1 to the user of tasks",
                "$ sudo chmod a+rw /dev/nvidia*",
            ],
        ),
        (
            second(Gpu { recovery_action: 1, ..Gpu::numbered(1) }),
            &["PROBLEM driver GPU 1: needs a reset", "$ sudo nvidia-smi -i 1 --gpu-reset"],
        ),
        (
            second(Gpu::numbered(1).failing("*", nvml::GPU_IS_LOST)),
            &["PROBLEM driver GPU 1: lost", "$ sudo reboot"],
        ),
        (
            second(Gpu { compute_mode: 2, ..Gpu::numbered(1) }),
            &["PROBLEM driver GPU 1: its compute mode", "$ sudo nvidia-smi -i 1 -c DEFAULT"],
        ),
    ];
    for (scenario, finding) in cases {
        driver.play(&scenario).unwrap();
        expect(&host, "root", "gpuvine doctor", finding).await;
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn the_printed_command_fixes_the_mask_of_a_daemon_in_the_background() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let _driver = host.add_driver(DIR, &two_gpus());
    let fix = "CUDA_VISIBLE_DEVICES=1 gpuvine start --new >&2
        gpuvine doctor | grep -A1 'GPU mask' | sed -n 's/^ *\\$ //p' | sh >&2
        cat /var/lib/gpuvine/environment; gpuvine run -q -- printenv GPUVINE_GPUS";
    let uuid = Gpu::numbered(1).uuid;
    assert_eq!(host.run_as("root", fix).await, format!("CUDA_VISIBLE_DEVICES={uuid}\n{uuid}\n"));
}

#[deadline::test]
#[ignore = "slow"]
async fn descriptions_that_podman_cannot_use_are_named() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let _driver = host.add_driver(DIR, &two_gpus());
    host.install("podman", "echo podman version 4.9.3");
    let cdi = |edits: &str| {
        let [a, b] = [0, 1].map(|number| Gpu::numbered(number).uuid);
        let file = format!("kind: nvidia.com/gpu\ndevices:\n- name: {a}\n- name: {b}\n{edits}");
        format!("mkdir -p /etc/cdi; echo '{file}' > /etc/cdi/nvidia.yaml; gpuvine doctor")
    };
    let stale = ["warning CDI", "$ sudo apt install nvidia-container-toolkit"];
    expect(&host, "root", &cdi("- hostPath: /usr/lib/libcuda.so.535"), &stale).await;
    host.install("nvidia-ctk", "echo 1.19.1");
    let too_new =
        ["warning CDI", "$ sudo nvidia-ctk cdi generate --feature-flag no-additional-gids"];
    expect(&host, "root", &cdi("additionalGids: [44]"), &too_new).await;
    expect(&host, "root", &cdi(""), &["ok CDI"]).await;
    host.install("nvidia-container-cli", "true");
    expect(&host, "root", &cdi("additionalGids: [44]"), &["ok CDI not needed"]).await;
}

/// Runs `gpuvine doctor` as ada in a changed root, where users cannot create namespaces.
const WITHOUT_NAMESPACES: &str = "mkdir -p /run/root; mount --rbind / /run/root
    HOME=/home/ada chroot --userspec=ada:ada /run/root gpuvine doctor";

#[deadline::test]
#[ignore = "slow"]
async fn faults_of_the_system_are_named() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    host.install("uv", "echo uv 0.4.30");
    host.install("python3", "echo /nowhere");
    expect(
        &host,
        "root",
        "gpuvine doctor",
        &["warning Python.h", "$ sudo apt install python3-dev"],
    )
    .await;
    let apparmor = format!(
        "mount -t tmpfs none /proc/sys/kernel
        echo 1 > /proc/sys/kernel/apparmor_restrict_unprivileged_userns; {WITHOUT_NAMESPACES}"
    );
    let cases: [(&str, &[&str]); 7] = [
        (
            "gpuvine doctor",
            &["warning uv 0.4.30 is older than 0.5.31", "$ sudo PIPX_HOME=/opt/pipx"],
        ),
        (
            "gpuvine doctor",
            &["warning control groups tasks have no limit on", "$ sudo mount -t cgroup2"],
        ),
        (
            "mkdir full; mount -t tmpfs -o size=1m none full; fallocate -l 1M full/x
            gpuvine --dir full doctor",
            &["PROBLEM disk", "$ gpuvine --dir /home/root/full clean"],
        ),
        (
            "mkdir wrong; echo 'gpu = 1' > wrong/config.toml; gpuvine --dir wrong doctor",
            &[
                "PROBLEM settings /home/root/wrong/config.toml line 1: unknown key `gpu`",
                "$ ${EDITOR:-nano} /home/root/wrong/config.toml",
            ],
        ),
        (
            "gpuvine --dir other start --new; gpuvine doctor",
            &[
                "PROBLEM ports in another program listens on /ip4/0.0.0.0/tcp/47600",
                "$ sudo ss -ltnp 'sport = 47600'",
            ],
        ),
        (
            "gpuvine --dir other leave; gpuvine --dir other doctor",
            &["PROBLEM daemon it does not run", "$ gpuvine --dir /home/root/other start"],
        ),
        (
            &apparmor,
            &[
                "PROBLEM AppArmor",
                "$ echo 'abi <abi/4.0>, profile gpuvine-61001 \"/usr/local/bin/gpuvine\"",
            ],
        ),
    ];
    let plain = match Path::new("/.dockerenv").exists() {
        true => ["warning namespaces tasks would not be isolated", "$ docker run --cap-add"],
        false => ["PROBLEM namespaces tasks would not be isolated", "$ sudo sysctl user.max_user"],
    };
    expect(&host, "root", WITHOUT_NAMESPACES, &plain).await;
    for (script, finding) in cases {
        expect(&host, "root", script, finding).await;
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn ports_are_tried_in_both_directions() {
    let Some(lan) = lan(2) else { return };
    let (alpha, beta) = tokio::join!(Host::boot(&lan, 0, "alpha"), Host::boot(&lan, 1, "beta"));
    let ticket = alpha.run_as("root", "gpuvine start --new >&2; gpuvine invite").await;
    let before = format!("gpuvine doctor --ticket {ticket}");
    let firewall = "nft 'table inet wall { chain input { type filter hook input priority 0; \
                    tcp dport 47600 ct state new reject; }; }'";
    alpha.run_as("root", firewall).await;
    let closed = [
        "PROBLEM ports out the machine that made the ticket does not answer at",
        "$ sudo ufw allow 47600",
    ];
    expect(&beta, "root", &before, &closed).await;
    alpha.run_as("root", "nft delete table inet wall").await;
    expect(&beta, "root", &before, &["ok ports out"]).await;

    beta.run_as("root", &format!("gpuvine start --join {ticket}")).await;
    let open =
        ["ok ports in alpha can connect", "ok ports out", "ok clock it agrees with that of alpha"];
    expect(&beta, "root", "gpuvine doctor", &open).await;
    beta.run_as("root", firewall).await;
    let blocked =
        ["warning ports in alpha cannot connect to TCP port 47600 here", "$ sudo ufw allow 47600"];
    expect(&beta, "root", "gpuvine doctor", &blocked).await;
    expect(
        &alpha,
        "root",
        "gpuvine doctor",
        &["warning ports out this machine cannot connect to beta"],
    )
    .await;
}

#[deadline::test]
#[ignore = "slow"]
async fn each_gpu_is_tried_in_a_job_and_the_report_has_no_secrets() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    // The first command comes before the daemon has checked CUDA.
    let driver = host.add_driver(DIR, &Scenario { cuda_start_millis: 2_000, ..two_gpus() });
    let start = "echo 'task_env = { TOKEN = \"secret-1\" }' >> /var/lib/gpuvine/config.toml
        https_proxy=http://ada:secret-2@127.0.0.1:9 gpuvine start --new";
    host.run_as("root", &with_devices("nvidiactl nvidia0 nvidia1")).await;
    let check = format!("{start}; gpuvine doctor --gpus --report report.json");
    let printed = host.run_as("root", &check).await;
    driver.play(&two_gpus()).unwrap();
    for line in
        ["GPU 0: a job has written", "GPU 1: a job has", "GPU 0,1: a job", "it connects the GPUs"]
    {
        assert!(printed.contains(line), "{line}\n{printed}");
    }
    let report = fs::read_to_string(host.path("home/root/report.json")).unwrap();
    assert!(report.contains("TOKEN") && !report.contains("secret-"), "{report}");

    driver.play(&Scenario { counts_hidden_gpus: true, ..two_gpus() }).unwrap();
    let finding = ["PROBLEM jobs NVML and CUDA number GPU 1 differently"];
    expect(&host, "root", "gpuvine doctor --gpus", &finding).await;

    let sees_other = "gpuvine run -q -- cat /dev/nvidia0 /dev/nvidia1";
    assert_eq!(code(&host.try_as("root", sees_other).await), 1);
    let show = "echo 'hide_gpus = false' >> /var/lib/gpuvine/config.toml; gpuvine start --restart";
    host.run_as("root", &format!("{show}; {sees_other}; gpuvine doctor --gpus")).await;

    // CUDA starts on it, so only an allocation shows this.
    let faulty = Gpu::numbered(1).failing("cuMemAlloc", 214);
    driver.play(&Scenario::new([Gpu::numbered(0), faulty])).unwrap();
    let finding = ["PROBLEM jobs GPU 1: cuMemAlloc", "$ nvidia-smi -q -i 1"];
    expect(&host, "root", "gpuvine doctor --gpus", &finding).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn what_a_driver_cannot_list_is_named() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let gpu = Gpu::numbered(0).failing("nvmlDeviceGetComputeRunningProcesses", nvml::NOT_SUPPORTED);
    host.add_driver(DIR, &Scenario { has_faulty_lists: true, ..Scenario::new([gpu]) });
    expect(&host, "root", "gpuvine doctor", &["warning driver 535.54.03 lists processes"]).await;
    let refused = host.try_as("root", "gpuvine start --new; gpuvine lend --idle").await;
    assert!(text(&refused.stderr).contains("--idle cannot work here"), "{refused:?}");
    host.run_as("root", "gpuvine lend").await;
}
