//! A question disturbs no script, and takes no input that is meant for the shell.

use crate::support::desk::Desk;
use crate::support::window::Window;

const PROJECT: [(&str, &str); 3] =
    [(".gitignore", "data/\n"), ("data/train.bin", "tokens\n"), ("train.sh", "cat data/*; true")];

#[deadline::test]
async fn a_command_that_is_pasted_or_typed_at_a_question_is_run() {
    let desk = Desk::new(&PROJECT).await;
    let mut window = Window::open(&desk).await;

    window.types("gpuvine submit -J first sh train.sh\ngpuvine submit -J pasted true\n").await;
    window.until_prompt().await;
    window.until_prompt().await;

    window.question_of("gpuvine submit -J second sh train.sh").await;
    let shown = window.run("gpuvine submit -J typed true").await;
    assert!(shown.contains("the job runs without data/"), "{shown}");
    window.until_prompt().await;

    desk.run("gpuvine wait first pasted second typed").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn only_a_command_in_the_foreground_with_three_terminals_asks() {
    let desk = Desk::new(&PROJECT).await;
    let mut window = Window::open(&desk).await;
    for line in ["job=$(%)", "% | cat", "% >/dev/null", "true | %", "% 2>&1 | cat", "% & wait"] {
        let shown = window.run(&line.replace('%', "gpuvine submit sh train.sh")).await;
        assert!(shown.contains("the job runs without data/"), "{line}: {shown}");
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_script_waits_for_one_question_and_its_user_is_asked_again() {
    let desk = Desk::new(&PROJECT).await;
    let mut window = Window::open(&desk).await;

    window.question_of("for n in 1 2 3; do gpuvine run sh train.sh; done").await;
    let shown = window.until_prompt().await;
    assert_eq!(shown.matches("the job runs without data/").count(), 3, "{shown}");

    window.question_of("gpuvine run sh train.sh").await;
    assert!(window.run("").await.contains("tokens"));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_time_limit_is_set_after_silence_but_not_after_a_refusal() {
    let desk = Desk::new(&[]).await;
    let mut window = Window::open(&desk).await;
    window.run("gpuvine submit -J long sh -c 'sleep 3; echo started; exec sleep 600'").await;
    window.run("until gpuvine logs long | grep -q started; do :; done").await;

    window.question_of("gpuvine update long --time 2s").await;
    window.types("\x04").await;
    assert!(window.until_prompt().await.contains("no job was changed"));
    window.question_of("gpuvine update long --time 2s").await;
    assert!(window.run("nope").await.contains("no job was changed"));
    window.until_prompt().await;

    let question = window.question_of("gpuvine update long --time 2s").await;
    assert!(question.contains("and so end this job? (yes after 30 s)"), "{question}");
    assert!(window.until_prompt().await.contains("no answer within 30s"));
    desk.prints("fails gpuvine wait long", &["time limit"]).await;
    desk.mesh.stop().await.unwrap();
}
