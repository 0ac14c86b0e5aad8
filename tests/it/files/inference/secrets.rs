//! The search for credentials reads all that a guess would send, and names untracked keys.

use crate::support::desk::Desk;

const LOOK: (&str, &str) = ("look.sh", "grep -Rl 'Dumm[y]' . $1; find -L . -name '*.png' | wc -l");

#[deadline::test]
async fn no_key_is_sent_among_many_files_in_a_large_file_or_under_another_name() {
    let desk = Desk::new(&[LOOK, (".gitignore", "data/\n*.ipynb\nnohup.out\n")]).await;
    let fill = r#"mkdir data; for n in $(seq 600); do echo > data/$n.png; done
        echo '{"private_key": "-----BEGIN PRIVATE KEY-----Dummy"}' > data/service-account.json
        for name in clientSecret secretKey accessToken; do
            printf '{"%s": "Dummy123"}' $name > data/$(echo $name | tr -d aeiou).json
        done
        for file in nohup.out trial.ipynb ../outside.log; do
            seq 900000 > $file; echo hf_DummyaBcDeFgHiJkLmNoPqRs >> $file
        done"#;
    desk.run(fill).await;

    let printed = desk.run("gpuvine run -q --auto sh look.sh").await;
    assert!(printed.ends_with("\n600\n") && !printed.contains("./"), "{printed}");
    assert!(printed.contains("(may have a key or a password); to send such a file"), "{printed}");
    let explained = "gpuvine run --explain --auto sh look.sh --data-file ../outside.log";
    desk.prints(explained, &["../outside.log: may have a key or a password"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_untracked_key_is_sent_and_named() {
    let files =
        [LOOK, (".env", "A=Dummy"), ("conf.yaml", "api_key: Dummy"), (".env.example", "A=")];
    let desk = Desk::new(&files).await;
    let named = "the job gets .env, conf.yaml, which may have a key or a password";

    desk.prints("gpuvine run --explain sh look.sh", &[".env, conf.yaml: may have a key"]).await;
    desk.prints("gpuvine run -q --no-auto sh look.sh", &[named, "./.env\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn samples_with_a_field_named_key_are_data() {
    let desk = Desk::new(&[(".gitignore", "data/\n"), ("count.sh", "ls data | wc -l")]).await;
    let fill = r#"mkdir data; echo '{"apiKey": "Dummy123"}' > data/login.json
        for n in $(seq 30); do echo '{"key": "images_train_00100'$n'"}' > data/$n.json; done"#;
    desk.run(fill).await;

    desk.prints("gpuvine run --auto sh count.sh", &["\n30\n", "not sent: data/login.json ("]).await;
    desk.mesh.stop().await.unwrap();
}
