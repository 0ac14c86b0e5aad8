//! A failed job explains itself, and `wait` returns in time.

use rustix::process::Signal;

use crate::support::desk::Desk;
use crate::support::{gpuvine, text};

const OUT_OF_MEMORY: &str = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2 GiB";

#[deadline::test]
async fn the_last_error_is_shown_to_the_owner_and_to_nobody_else() {
    let script = "echo step 1; printf 'Traceback:\\n\\033[31mKeyError\\033[0m: lr\\nwandb: bye\\n' >&2; exit 1";
    let nodes =
        [("alpha", "admin", "sim:1xA100-80G"), ("laptop", "ada", "none"), ("desk", "bob", "cpu")];
    let desk = Desk::with_nodes(&nodes, &[("step.sh", script)]).await;
    let id = desk.run("submit sh step.sh").await;
    let id = id.trim();
    desk.prints(&format!("fails gpuvine wait {id}"), &[": KeyError: lr\n"]).await;
    desk.prints(&format!("gpuvine why {id}"), &["last error line: KeyError: lr\n"]).await;
    let json = desk.run(&format!("gpuvine why --json {id}")).await;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["last_error"], "KeyError: lr");

    for command in [&["why", id][..], &["wait", id], &["top"], &["jobs", "--all", "--json"]] {
        let output = gpuvine(&desk.mesh.nodes[2], command, b"").await;
        let printed = text(&[output.stdout, output.stderr].concat());
        assert!(!printed.contains("KeyError"), "{printed}");
    }
}

#[deadline::test]
async fn an_array_shows_the_error_of_its_failed_element() {
    let script = "[ $SLURM_ARRAY_TASK_ID != 7 ] || { echo ValueError: seed 7 >&2; exit 1; }";
    let desk = Desk::new(&[("step.sh", script)]).await;
    desk.run("submit -J sweep --array 0-11 sh step.sh").await;
    for command in ["fails gpuvine wait sweep", "gpuvine why sweep"] {
        desk.prints(command, &["element 7: ValueError: seed 7"]).await;
    }

    // The failed elements have more ranges than `--array` accepts.
    let scattered = "n=$SLURM_ARRAY_TASK_ID; echo KeyError: $n >&2; [ $((n % 3)) = 2 ]";
    let script =
        format!("submit -J many --array 0-299 sh -c '{scattered}'; fails gpuvine wait many");
    desk.prints(&script, &["element 0: KeyError: 0"]).await;
}

#[deadline::test]
async fn the_hint_after_out_of_memory_is_a_command_that_gets_a_larger_gpu() {
    let script = format!("nvidia-smi -L | grep A100 || {{ echo {OUT_OF_MEMORY} >&2; exit 1; }}");
    let nodes = [
        ("alpha", "admin", "sim:1xA100-80G"),
        ("laptop", "ada", "none"),
        ("small", "admin", "sim:1xT4-16G"),
    ];
    let desk = Desk::with_nodes(&nodes, &[("step.sh", &script)]).await;
    let told = desk.run("submit -J a --gpus t4:1 --node small sh step.sh; fails gpuvine wait a");
    let told = told.await;
    assert!(told.contains("its 16 GiB") && told.contains("A100 (80 GiB) on alpha"), "{told}");
    let (_, command) = told.split_once("to ask for one: ").unwrap();
    desk.prints(command.lines().next().unwrap(), &["GPU 0: simulated A100"]).await;

    let largest = format!("submit -J b --gpus a100:1 sh -c 'echo {OUT_OF_MEMORY} >&2; exit 1'");
    desk.prints(&format!("{largest}; fails gpuvine wait b"), &["no larger GPU"]).await;

    let excluded = desk.run("submit -J c --exclude alpha sh step.sh; fails gpuvine wait c").await;
    let (_, command) = excluded.split_once("to ask for one: ").unwrap();
    desk.prints(command.lines().next().unwrap(), &["GPU 0: simulated A100"]).await;

    // These jobs have handled the error, or have no GPU.
    for (options, end) in [("", "echo NaN >&2; exit 1"), ("-t 1s", "sleep 600"), ("-G 0", "exit 1")]
    {
        let job = format!("$(submit {options} sh -c 'echo {OUT_OF_MEMORY} >&2; {end}')");
        let told = desk.run(&format!("fails gpuvine wait {job}")).await;
        assert!(!told.contains("GPU memory"), "{told}");
    }
}

#[deadline::test]
async fn wait_returns_after_its_timeout_or_with_the_first_job() {
    let desk = Desk::new(&[]).await;
    let long = desk.run("submit -J long sleep 600").await;
    let timed_out = "gpuvine wait --timeout 1s long || echo code $?";
    desk.prints(timed_out, &["the jobs continue", "code 75"]).await;

    let printed = desk.run("submit -J a sh step.sh; gpuvine wait --any long a || echo code $?");
    let printed = printed.await;
    assert!(printed.contains("code 3") && !printed.contains(long.trim()), "{printed}");
    desk.prints("fails gpuvine wait --any a lnog", &["no job `lnog`"]).await;
    assert!(!desk.mesh.nodes[1].client().find("long").await.unwrap().1.state.is_ended());

    desk.mesh.nodes[1].signal(Signal::STOP).unwrap();
    desk.prints(timed_out, &["code 75"]).await;
}

#[deadline::test]
async fn an_array_names_its_nodes_and_its_own_limit() {
    let desk = Desk::new(&[]).await;
    desk.run("submit -J sweep --array 0-9%3 sleep 600").await;
    let until_running = "until gpuvine why sweep | grep -q '3 running'; do :; done";
    desk.prints(&format!("{until_running}; gpuvine why sweep"), &["only 3 elements"]).await;
    // The GPUs in use arrive by gossip, perhaps later than the states of the elements.
    desk.run("until gpuvine jobs | grep -Eq ' 3 +alpha +alpha '; do :; done").await;
}
