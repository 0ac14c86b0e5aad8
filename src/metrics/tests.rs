//! The reader, against recorded trainers and against generated logs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::series::{POINTS_MAX, SERIES_MAX};
use super::*;

const FORMATS: [Format; 5] =
    [Format::Output, Format::Log, Format::JsonLines, Format::Csv, Format::TensorBoard];

/// The folder of each recording, with the name, the axis and the length of its first curve.
const TRAINERS: [(&str, &str, Axis, usize); 20] = [
    ("deit", "train_loss", Axis::Epoch, 3),
    ("hf-trainer", "train/loss", Axis::Step, 12),
    ("hf-trainer-resumed", "train/loss", Axis::Step, 12),
    ("imagenet", "loss", Axis::Epoch, 9),
    ("keras", "loss", Axis::Epoch, 6),
    ("keras-verbose2", "loss", Axis::Epoch, 6),
    ("lightning", "train_loss", Axis::Step, 12),
    ("lightning-rich", "train_loss", Axis::Step, 12),
    ("mmengine", "loss", Axis::Step, 12),
    ("mnist", "train_loss", Axis::Epoch, 15),
    ("nanogpt", "loss", Axis::Step, 21),
    ("opennmt", "xent", Axis::Step, 8),
    ("spacy", "loss_tok2vec", Axis::Order, 8),
    ("stable-baselines3", "train/loss", Axis::Step, 7),
    ("timm", "train_loss", Axis::Epoch, 5),
    ("torchtune", "loss", Axis::Step, 24),
    ("tqdm", "loss", Axis::Epoch, 24),
    ("ultralytics", "train/box_loss", Axis::Epoch, 6),
    ("word-language-model", "loss", Axis::Epoch, 20),
    ("xgboost", "train-logloss", Axis::Step, 30),
];

fn series_in(format: Format, source: &str, bytes: &[u8], piece: usize) -> Vec<Series> {
    let mut reader = Reader::new(format, source);
    bytes.chunks(piece).for_each(|piece| reader.read(piece));
    reader.series(true)
}

fn curves_in(format: Format, text: &str) -> Vec<Curve> {
    curves(vec![series_in(format, "source", text.as_bytes(), 4096)])
}

/// Each curve of a text as `NAME POSITION=VALUE …`.
fn found(format: Format, text: &str) -> String {
    let point = |(at, value): &(f64, Option<f64>)| format!(" {at}={}", value.unwrap_or(f64::NAN));
    let shown = |it: &Curve| it.name.clone() + &it.points.iter().map(point).collect::<String>();
    curves_in(format, text).iter().map(shown).collect::<Vec<_>>().join("; ")
}

fn recording(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/trainers").join(name)
}

fn files_in(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.into()] };
    let mut files: Vec<_> = entries.flat_map(|entry| files_in(&entry.unwrap().path())).collect();
    files.sort();
    files
}

/// The curves of a recording. `stdout.2` is the output of a second attempt.
fn recorded_curves(name: &str, reads_files: bool) -> Vec<Curve> {
    let mut attempts = [Collection::of_task(), Collection::of_task()];
    for path in files_in(&recording(name)) {
        let file = path.file_name().unwrap().to_str().unwrap();
        let (format, source) = match Format::of_file(file) {
            _ if file.starts_with("std") => (Format::Output, &file[..6]),
            Some(format) if reads_files => (format, path.to_str().unwrap()),
            _ => continue,
        };
        let series = series_in(format, source, &fs::read(&path).unwrap(), 1000);
        attempts[usize::from(file.contains(".2"))].extend(series);
    }
    curves(attempts.map(Collection::into_series).into())
}

/// Whether a value is a true one, with fewer digits.
fn is_rounded(value: f64, truth: f64) -> bool {
    let decimals = value.to_string().split_once('.').map_or(0, |(_, digits)| digits.len());
    (value - truth).abs() <= 0.5001 * 0.1_f64.powf(decimals as f64) + 1e-6 * truth.abs()
}

/// Each curve has values of one metric that the program has had, in their order.
fn assert_true_values(name: &str, curves: &[Curve]) {
    let truth = fs::read(recording(name).join("truth.json")).unwrap();
    let truth: BTreeMap<String, Vec<f64>> = serde_json::from_slice(&truth).unwrap();
    // DeiT prints the maximum of its accuracy, which has no record of its own.
    for curve in curves.iter().filter(|curve| curve.name != "max_accuracy") {
        let has_all = |truth: &Vec<f64>| {
            let mut truth = truth.iter();
            curve.points.iter().all(|(_, value)| truth.any(|it| is_rounded(value.unwrap(), *it)))
        };
        assert!(truth.values().any(has_all), "{name}: {curve:?}");
    }
}

#[test]
fn real_trainers_have_their_loss_and_no_wrong_value() {
    for (name, loss, axis, points) in TRAINERS {
        let curves = recorded_curves(name, true);
        let first = &curves[0];
        assert_eq!((&*first.name, first.axis, first.points.len()), (loss, axis, points), "{name}");
        assert_true_values(name, &curves);
    }
}

#[test]
fn their_output_alone_is_enough() {
    // The bars of Ultralytics have numbers without names.
    for (name, ..) in TRAINERS.into_iter().filter(|(name, ..)| *name != "ultralytics") {
        let mut curves = recorded_curves(name, false);
        assert!(is_better_when_low(&curves[0].name), "{name}: {curves:?}");
        // These bars also show means within an epoch, which the programs do not record.
        if matches!(name, "keras" | "deit") {
            curves.retain(|curve| is_of_validation(&curve.name));
        }
        assert!(!curves.is_empty(), "{name}");
        assert_true_values(name, &curves);
    }
}

#[test]
fn other_programs_have_no_curve() {
    for name in ["make", "nvidia-smi", "pip", "pytest"] {
        assert!(fs::metadata(recording(name).join("stdout")).unwrap().len() > 500);
        assert_eq!(recorded_curves(name, true), [], "{name}");
    }
}

#[test]
fn lines_of_hand_written_loops() {
    for (text, expected) in [
        ("step 10 loss 0.53\nstep 20 loss nan\n", "loss 10=0.53 20=NaN"),
        ("Epoch 1/5, Loss: 0.5\nEpoch 2/5, Loss: 0.4", "loss 1=0.5 2=0.4"),
        ("it 1 loss=tensor(0.5, grad_fn=<Mean>)\nit 2 loss=tensor(0.25)\n", "loss 1=0.5 2=0.25"),
        ("\x1b[32miter 7\x1b[0m | loss 1e-3\r\n", "loss 7=0.001"),
        ("{\"step\": 3, \"val\": {\"loss\": NaN}}\n", "val/loss 3=NaN"),
        ("step 990/1,500, loss 0.5\nstep 1,000/1,500, loss 0.4\n", "loss 990=0.5 1000=0.4"),
        ("epoch 3: val_acc 91.5%\n", "val_acc 3=91.5"),
        (
            "epoch  train loss  time\n0  0.5  00:05\nSaved\n1  0.4  00:04\n",
            "train_loss 0=0.5 1=0.4",
        ),
        ("This is the loss.  Please wait\n1 2.5\n2 3.5\n", ""),
        // A decimal comma, a setting, an exit code and a version.
        ("step 1 loss 0,53\nstep 2 loss 0,41\n", ""),
        ("loss_weight: 0.5\nloss_scale=1024.0\n", ""),
        ("make: *** [all] Error 2\n", ""),
        ("Installed focal-loss 0.0.7\n", ""),
    ] {
        assert_eq!(found(Format::Output, text), expected, "{text}");
    }
}

#[test]
fn a_later_phase_with_other_lines_has_the_last_word() {
    let first = "step 1/3 loss 0.9\nstep 2/3 loss 0.8\nstep 3/3 loss 0.7\n";
    for (later, expected) in [
        ("step 4/9 loss 0.5\n", "loss 1=0.9 2=0.8 3=0.7 4=0.5"),
        ("step 1/2 loss 0.6\nstep 2/2 loss nan\n", "loss 1=0.9 2=0.8 3=0.7 4=0.6 5=NaN"),
        ("step 4 loss 0.6\nstep 5 loss 0.5\n", "loss 1=0.9 2=0.8 3=0.7 4=0.6 5=0.5"),
        ("loss: nan\n", "loss 1=0.9 2=0.8 3=NaN"),
        // A summary, and an evaluation without a word for it.
        ("loss: 0.8\n", "loss 1=0.9 2=0.8 3=0.7"),
        ("1/2 - loss: 0.6\n2/2 - loss: 0.5\n", "loss 1=0.9 2=0.8 3=0.7; loss#2 1=0.6 2=0.5"),
    ] {
        assert_eq!(found(Format::Output, &format!("{first}{later}")), expected, "{later}");
    }
}

#[test]
fn several_trainings_in_one_job_are_counted() {
    let folds = "step 1 loss 0.9\nstep 2 loss 0.8\n".repeat(3);
    assert_eq!(curves_in(Format::Output, &folds)[0].beginnings, 3);
    let resumed = "step,loss\n1,0.9\n2,0.8\n3,0.7\n2,0.8\n";
    assert_eq!(curves_in(Format::Csv, resumed)[0].beginnings, 1);
    assert_eq!(curves_in(Format::Csv, &format!("{resumed}1,0.5"))[0].beginnings, 2);
}

#[test]
fn a_table_as_spreadsheets_save_it() {
    for text in [
        "step,loss\n1,0.5\n2,0.25\n",
        "\u{feff}step,loss\r\n1,0.5\r\n\r\n2,0.25",
        "sep=;\nstep;loss\n1;0,5\n2;0,25\n",
        "\"step\", \"loss\",\r1,\"0,5\",\r2,0.25,,\r",
        "\tstep\tloss\n0\t1\t0.5\n1\t2\t0.25\n\tstep\tloss\n",
        "The loss of a run\n\nexported today\nstep,loss\n1,0.5\n2,0.25\n",
        "```csv\nstep,loss\n1,0.5\n2,0.25\n```\n",
        "step,loss\n１,０．５\n2,０.２５\n",
        "step,metric,value\n1,loss,0.5\n2,loss,0.25\n",
    ] {
        assert_eq!(found(Format::Csv, text), "loss 1=0.5 2=0.25", "{text}");
    }
    let list = "[{\"step\": 1, \"loss\": 0.5},\n {\"step\": 2, \"loss\": 0.25}]";
    assert_eq!(found(Format::JsonLines, list), "loss 1=0.5 2=0.25");
    assert_eq!(found(Format::Csv, "id,score\n1,0.5\n2,0.25\n"), "");
}

#[test]
fn a_line_that_is_still_written_has_no_value() {
    let mut reader = Reader::new(Format::Output, "stdout");
    reader.read(b"step 1 loss 0.53\nstep 2 loss 0.");
    assert_eq!(curves(vec![reader.series(false)])[0].points, [(1.0, Some(0.53))]);
}

#[test]
fn a_resumed_training_replaces_the_steps_that_it_repeats() {
    let attempts = ["step 1 loss 0.9\nstep 2 loss 0.8\nstep 3 loss 0.7\n", "step 2 loss 0.5\n"];
    let attempts = attempts.map(|text| series_in(Format::Output, "stdout", text.as_bytes(), 9));
    assert_eq!(curves(attempts.into())[0].points, [(1.0, Some(0.9)), (2.0, Some(0.5))]);
}

#[test]
fn only_the_next_file_of_the_same_log_continues_a_curve() {
    for (next, points) in [("version_1/run2_fit.csv", 3), ("version_0/run1_check.csv", 2)] {
        let mut found = Collection::of_task();
        let first = b"step,loss\n1,0.9\n2,0.8";
        found.extend(series_in(Format::Csv, "version_0/run1_fit.csv", first, 9));
        found.extend(series_in(Format::Csv, next, b"step,loss\n3,0.7", 9));
        assert_eq!(curves(vec![found.into_series()])[0].points.len(), points, "{next}");
    }
}

#[test]
fn errors_are_better_when_low_also_with_a_number() {
    assert!(["val_err1", "loss2", "eval/wer", "L1"].into_iter().all(is_better_when_low));
    assert!(!["top1", "val_acc", "f1"].into_iter().any(is_better_when_low));
}

#[test]
fn memory_is_bounded_for_endless_names_lines_and_values() {
    let mut reader = Reader::new(Format::Output, "stdout");
    for step in 0..100_000 {
        reader.read(format!("step {step} loss_{} 0.{step}\n", step % 70).as_bytes());
    }
    (0..100).for_each(|_| reader.read(&[b'x'; 10_000]));
    assert!(reader.memory() < 8 << 20, "{}", reader.memory());
    assert_eq!(curves(vec![reader.series(true)]).len(), SERIES_MAX);
}

/// Ways to report the loss of a step, each with its format and its first line.
const STYLES: [(Format, &str, &str); 7] = [
    (Format::Output, "", "step STEP: loss LOSS, time 12.5ms\n"),
    (Format::Output, "Downloading 3/7 files\n", "[INFO 12:00:01] iter=STEP train_loss=LOSS\r\n"),
    (Format::Output, "", "{'loss': LOSS, 'global_step': STEP}\n"),
    (Format::Log, "", "2026-01-05 12:00:01,123 | Step STEP/9999999 | Loss: LOSS\n"),
    (Format::JsonLines, "", "{\"note\": \"loss 3.5\", \"loss\": LOSS, \"step\": STEP}\n"),
    (Format::Csv, "step,note,loss\n", "STEP,\"a, b\",LOSS\n"),
    (Format::Csv, "loss\tstep\r\n", "LOSS\tSTEP\r\n"),
];

/// Pieces of what trainers print.
const WORDS: [&str; 24] = [
    "loss", "val", "step", "Epoch", "acc", "1", "20", "0.5", "1e", "nan", "-", "/", ":", "=", " ",
    ",", "[", "]", "{\"", "\"", "\n", "\r", "\x1b[", "é",
];

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn each_point_was_reported_and_the_extremes_are_kept(
        (format, header, line) in prop::sample::select(&STYLES),
        losses in prop::collection::vec(-1e9..1e9_f64, 1..3 * POINTS_MAX),
        piece in 1..500_usize,
    ) {
        let lines = losses.iter().enumerate().map(|(step, loss)| {
            line.replace("STEP", &step.to_string()).replace("LOSS", &format!("{loss:.3}"))
        });
        let text = header.to_owned() + &lines.collect::<String>();
        let curves = curves(vec![series_in(format, "source", text.as_bytes(), piece)]);
        let [curve] = &curves[..] else { panic!("{curves:?}") };

        let losses: Vec<f64> = losses.iter().flat_map(|it| format!("{it:.3}").parse()).collect();
        for (step, loss) in &curve.points {
            prop_assert_eq!(*loss, Some(losses[*step as usize]));
        }
        let lengths = losses.len().min(POINTS_MAX / 2)..POINTS_MAX + 5;
        prop_assert!(lengths.contains(&curve.points.len()));
        prop_assert_eq!(curve.last, losses.last().copied());
        prop_assert_eq!(curve.min, losses.iter().copied().reduce(f64::min));
        prop_assert_eq!(curve.max, losses.iter().copied().reduce(f64::max));
    }

    #[test]
    fn the_size_of_the_pieces_changes_nothing(
        words in prop::collection::vec(prop::sample::select(&WORDS), 0..2000),
        piece in 1..50_usize,
    ) {
        let text = words.concat();
        for format in FORMATS {
            let in_pieces = curves(vec![series_in(format, "source", text.as_bytes(), piece)]);
            prop_assert_eq!(&in_pieces, &curves_in(format, &text));
            for curve in in_pieces {
                prop_assert!(curve.points.is_sorted_by(|one, next| one.0 < next.0));
            }
        }
    }

    #[test]
    fn a_damaged_event_file_has_only_true_values(at: prop::sample::Index, bits in 1..=255_u8) {
        let file = files_in(&recording("lightning/tb_logs")).remove(0);
        let mut bytes = fs::read(file).unwrap();
        *at.get_mut(&mut bytes) ^= bits;
        let curves = curves(vec![series_in(Format::TensorBoard, "events", &bytes, 100)]);
        assert_true_values("lightning", &curves);
    }
}
