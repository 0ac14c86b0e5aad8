//! What only real GPUs can settle: each case is played with both outcomes.

use std::fs;

use fake_nvml::{FakeNvml, Gpu, Scenario};

use super::{DIR, expect, two_gpus};
use crate::network::lan::lan;
use crate::support::host::{Host, with_devices};
use crate::support::text;

const DEVICES: &str = "nvidiactl nvidia0 nvidia1 dri/renderD128";

const HIDE_NO_GPUS: &str = "echo 'hide_gpus = false' >> /var/lib/gpuvine/config.toml";

async fn add_gpus(host: &Host, scenario: &Scenario, devices: &str) -> FakeNvml {
    host.run_as("root", &with_devices(devices)).await;
    host.add_driver(DIR, scenario)
}

/// Checks that the output of `doctor` has each of these texts, whatever its padding.
fn assert_has(printed: &str, wanted: &[&str]) {
    let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    for text in wanted {
        assert!(words.contains(text), "{text}\n{printed}");
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_node_notices_at_its_start_that_hiding_gpus_breaks_a_library() {
    let Some(lan) = lan(1) else { return };
    let cuda_needs_file = Some("/dev/dri/renderD128".to_owned());
    let cases = [
        (
            Scenario { denies_hidden_gpus: true, ..two_gpus() },
            "NVML, which NCCL and vLLM need (nvmlD",
        ),
        (
            Scenario { counts_hidden_gpus: true, ..two_gpus() },
            "NVML, which NCCL and vLLM need (it n",
        ),
        (Scenario { cuda_needs_file, ..two_gpus() }, "CUDA (cuInit returns 801)"),
    ];
    for (scenario, library) in cases {
        let host = Host::boot(&lan, 0, "alpha").await;
        add_gpus(&host, &scenario, DEVICES).await;
        let fault = format!("hiding the other GPUs breaks {library}");
        let finding =
            [&format!("PROBLEM hidden GPUs {fault}"), "$ ${EDITOR:-nano} /var/lib/gpuvine"];
        expect(&host, "root", "gpuvine doctor", &finding).await;

        let start = "gpuvine start --new; until gpuvine nodes | grep -q hiding; do sleep 0.1; done";
        host.run_as("root", start).await;
        let log = "cat /var/lib/gpuvine/*.log";
        for command in ["gpuvine nodes", "gpuvine status", log] {
            let printed = host.run_as("root", &format!("{command} 2>&1")).await;
            assert_has(&printed, &[&fault, "set `hide_gpus = false` in config.toml"]);
        }

        let gpus = host.run_as("root", "gpuvine gpus").await;
        assert_eq!(gpus.contains("broken"), library.starts_with("CUDA"), "{gpus}");

        let fixed = format!("{HIDE_NO_GPUS}; gpuvine start --restart; gpuvine doctor --gpus");
        assert_has(&host.run_as("root", &fixed).await, &["ok NCCL on 1 of 2 GPUs"]);
        host.run_as("root", "gpuvine leave").await;
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn hiding_is_tried_without_root_and_not_blamed_for_other_faults() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    host.run_as("root", &with_devices(DEVICES)).await;
    let denying = Scenario { denies_hidden_gpus: true, ..two_gpus() };
    let driver = host.add_driver("home/ada/state", &denying);
    host.run_as("root", "chown -R ada: /home/ada").await;
    let doctor = "gpuvine --dir /home/ada/state doctor";
    expect(&host, "ada", doctor, &["PROBLEM hidden GPUs hiding the other GPUs breaks NVML"]).await;

    driver.play(&two_gpus()).unwrap();
    expect(&host, "ada", doctor, &["ok hidden GPUs"]).await;

    let failing = Scenario::failing("nvmlDeviceGetP2PStatus", fake_nvml::code::NOT_SUPPORTED);
    driver.play(&Scenario { gpus: two_gpus().gpus, ..failing }).unwrap();
    let printed = text(&host.try_as("ada", doctor).await.stdout);
    assert!(printed.contains("it starts as") && !printed.contains("hidden GPUs"), "{printed}");
}

#[deadline::test]
#[ignore = "slow"]
async fn nccl_is_tried_on_a_part_of_the_gpus_with_and_without_its_library() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let working = Scenario::new([0, 1, 2].map(Gpu::numbered));
    let driver = add_gpus(&host, &working, "nvidiactl nvidia0 nvidia1 nvidia2").await;
    let printed = host.run_as("root", "gpuvine start --new; gpuvine doctor --gpus").await;
    let connects = [1, 2, 3].map(|count| format!("ok NCCL on {count} of 3 GPUs: it connects"));
    assert_has(&printed, &connects.each_ref().map(String::as_str));
    assert_has(
        &printed,
        &["ok system gpuvine", "ok driver version jobs know that it is 580.95.05"],
    );

    fs::remove_file(driver.library().with_file_name("libnccl.so.2")).unwrap();
    driver.play(&Scenario { denies_hidden_gpus: true, ..working }).unwrap();
    let printed = text(&host.try_as("root", "gpuvine doctor --gpus").await.stdout);
    let wanted = [
        "PROBLEM NCCL on 2 of 3 GPUs: it cannot start, because NVML fails in nvmlDeviceGetHandle",
        "# add: hide_gpus = false",
        "ok NCCL on 3 of 3 GPUs: its calls to NVML work",
    ];
    assert_has(&printed, &wanted);
}

#[deadline::test]
#[ignore = "slow"]
async fn a_jetson_hides_no_files_from_a_job_with_its_gpu() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let cuda_needs_file = Some("/dev/dri/renderD128".to_owned());
    let scenario = Scenario { cuda_needs_file, ..Scenario::new([Gpu::numbered(0)]) };
    add_gpus(&host, &scenario, DEVICES).await;
    let script = "touch /etc/nv_tegra_release; gpuvine start --new; gpuvine doctor --gpus";
    assert_has(&host.run_as("root", script).await, &["a Jetson", "ok jobs GPU 0: a job has"]);
}

#[deadline::test]
#[ignore = "slow"]
async fn the_modules_the_toolkit_and_profiling_are_looked_after() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    add_gpus(&host, &Scenario::new([Gpu::numbered(0)]), "nvidiactl nvidia0 nvidia-uvm").await;
    host.install("nvidia-modprobe", "[ \"$*\" = -m ] && cp -a /dev/null /dev/nvidia-modeset");
    host.install("nvidia-container-cli", "[ \"$*\" = '--user info' ] && echo 'GPU UUID: GPU-0'");
    let profiling = |value: u8| {
        format!(
            "echo 'RmProfilingAdminOnly: {value}' > /proc/driver/nvidia/params; gpuvine doctor --gpus"
        )
    };
    let start = "gpuvine start --new; gpuvine run -q -- test -c /dev/nvidia-modeset
        mount -t tmpfs none /proc/driver; mkdir /proc/driver/nvidia";
    host.run_as("root", start).await;
    let wanted = [
        "ok toolkit nvidia-container-cli works in a job with one GPU, and lists 1",
        "warning profiling Nsight Compute fails",
        "NVreg_RestrictProfilingToAdminUsers=0",
    ];
    assert_has(&host.run_as("root", &profiling(1)).await, &wanted);

    host.install("nvidia-container-cli", "echo 'nvml error: insufficient permissions' >&2; exit 1");
    let wanted = ["warning toolkit", "CDI here: nvml error: insufficient", "ok profiling"];
    assert_has(&host.run_as("root", &profiling(0)).await, &wanted);
}

#[deadline::test]
#[ignore = "slow"]
async fn neither_the_text_nor_the_file_of_a_report_has_a_secret() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    add_gpus(&host, &two_gpus(), DEVICES).await;
    let start = "echo 'task_env = { TOKEN = \"secret-1\" }' >> /var/lib/gpuvine/config.toml
        https_proxy=http://ada:secret-2@127.0.0.1:9 gpuvine start --new >&2
        gpuvine submit --name secret-3 -e KEY=secret-4 -- sh -c 'sleep 1000 # secret-5' >&2
        until gpuvine gpus | grep -q leased; do sleep 0.1; done; gpuvine invite";
    let ticket = host.run_as("root", start).await;
    let ticket = ticket.trim();
    let quotes_all = format!("echo \"failed: $TOKEN $https_proxy {ticket}\" >&2; exit 1");
    host.install("nvidia-container-cli", &quotes_all);

    let doctor = format!("gpuvine doctor --gpus --ticket {ticket} --report file 2>&1; cat file");
    let printed = host.run_as("root", &doctor).await;
    assert_has(&printed, &["failed: *** http://***@127.0.0.1:9 ***", "it is leased"]);
    assert!(!printed.contains("secret-") && !printed.contains(&ticket[8..40]), "{printed}");

    let wrong = "mkdir wrong; echo 'task_env = \"TOKEN=secret-6\"' > wrong/config.toml
        gpuvine --dir wrong doctor --report file || cat file";
    let printed = host.run_as("root", wrong).await;
    assert!(printed.contains("task_env is not valid") && !printed.contains("secret-"), "{printed}");
}

/// Describes two cards of AMD as their driver does.
const AMD_CARDS: &str = "mount -t tmpfs none /sys/class
    for card in 0 1; do
        node=/sys/class/kfd/kfd/topology/nodes/$card minor=$((128 + card))
        device=/sys/class/drm/renderD$minor/device
        mkdir -p $node $device/drm/card$card $device/drm/renderD$minor
        printf 'simd_count 8\\ndrm_render_minor %s\\nunique_id %s\\n' $minor $minor \
            > $node/properties
        echo 25769803776 > $device/mem_info_vram_total
    done";

/// Like ROCm, it skips a GPU whose file is missing, and fails if it cannot open one.
const ROCMINFO: &str = "for file in /dev/dri/renderD128 /dev/dri/renderD129; do
        [ -e $file ] || continue
        cat $file && echo '  Device Type:   GPU' || exit 1
    done";

#[deadline::test]
#[ignore = "slow"]
async fn a_job_finds_only_its_own_gpu_of_amd() {
    let Some(lan) = lan(1) else { return };
    for user in ["root", "ada"] {
        let host = Host::boot(&lan, 0, "alpha").await;
        let devices = with_devices("kfd dri/card0 dri/card1 dri/renderD128 dri/renderD129");
        host.run_as("root", &format!("{devices}; {AMD_CARDS}")).await;
        host.install("rocminfo", ROCMINFO);
        let printed =
            host.run_as(user, "gpuvine start --new --gpus amd; gpuvine doctor --gpus").await;
        let second = "ok AMD GPU 1: a job opens /dev/dri/renderD129, and has \
                      HIP_VISIBLE_DEVICES=0 and CUDA_VISIBLE_DEVICES=0; rocminfo lists 1";
        assert_has(&printed, &["ok AMD GPU 0: a job opens /dev/dri/renderD128,", second]);

        let jobs = "gpuvine run -q -- sh -c 'echo $GPUVINE_GPU_MAKER /dev/dri/*'
            gpuvine run -q -G0 -- sh -c 'cat /dev/kfd || echo $HIP_VISIBLE_DEVICES'";
        assert_eq!(host.run_as(user, jobs).await, "amd /dev/dri/card0 /dev/dri/renderD128\n-1\n");
        let steps = "gpuvine run -q -G2 -- srun -n2 --gpus-per-task=1 \
                     sh -c 'echo $HIP_VISIBLE_DEVICES=$CUDA_VISIBLE_DEVICES' | sort";
        assert_eq!(host.run_as(user, steps).await, "0=0\n1=1\n");

        host.run_as("root", "chmod 660 /dev/kfd").await;
        let denied = ["PROBLEM AMD GPU 0: a job cannot open /dev/kfd", "$ printf"];
        expect(&host, user, "gpuvine doctor --gpus", &denied).await;
        host.run_as(user, "gpuvine leave").await;
    }
}
