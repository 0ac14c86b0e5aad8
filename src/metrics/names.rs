//! What the names mean that trainers give to their numbers.

/// Longer words are no names of anything.
const WORD_MAX: usize = 16;

/// The part of the data on which a metric was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Split {
    Train,
    Validation,
    Test,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    Epoch,
    Step,
    Split(Split),
    Metric,
    LearningRate,
    /// A time, a speed, a size or a setting.
    NoMetric,
    /// A word that says nothing about the name after it.
    Filler,
    Unknown,
}

impl Split {
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Train => "train",
            Self::Validation => "val",
            Self::Test => "test",
        }
    }
}

/// The meaning of a name that may have several words, such as `eval/loss`.
pub(super) fn meaning_of(name: &[u8]) -> Meaning {
    let (mut last, mut count, mut is_metric) = (Meaning::Unknown, 0, false);
    let mut is_counter = true;
    for word in words(name) {
        // The last word of `global_step` counts, but not that of `warmup_steps`.
        is_counter &= count == 0 || matches!(last, Meaning::Filler | Meaning::Split(_));
        last = meaning_of_word(word);
        count += 1;
        match last {
            Meaning::NoMetric => return Meaning::NoMetric,
            Meaning::Metric => is_metric = true,
            _ => {}
        }
    }
    match last {
        _ if is_metric => Meaning::Metric,
        Meaning::Epoch | Meaning::Step if is_counter || name == b"total_timesteps" => last,
        Meaning::Epoch | Meaning::Step => Meaning::NoMetric,
        Meaning::LearningRate => last,
        _ if count == 1 => last,
        _ => Meaning::Unknown,
    }
}

fn meaning_of_word(word: &[u8]) -> Meaning {
    let mut buffer = [0; WORD_MAX];
    let Some(lower) = buffer.get_mut(..word.len()) else { return Meaning::Unknown };
    lower.copy_from_slice(word);
    lower.make_ascii_lowercase();
    let letters = lower.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
    let has_number = letters < lower.len();
    match &lower[..letters] {
        b"epoch" | b"ep" if !has_number => Meaning::Epoch,
        b"step" | b"steps" | b"iter" | b"iters" | b"iteration" | b"itr" | b"batch" | b"update"
        | b"updates" | b"episode" | b"round" | b"timesteps"
            if !has_number =>
        {
            Meaning::Step
        }
        b"train" | b"training" => Meaning::Split(Split::Train),
        b"val" | b"valid" | b"validation" | b"validating" | b"eval" | b"evaluation"
        | b"evaluating" | b"dev" => Meaning::Split(Split::Validation),
        b"test" | b"testing" => Meaning::Split(Split::Test),
        // Data sets print `Map: 100%`.
        b"map" if has_number || word == b"mAP" => Meaning::Metric,
        b"top" | b"f" | b"l" | b"r" if has_number => Meaning::Metric,
        b"acc" | b"accuracy" | b"auc" | b"auroc" | b"bleu" | b"dice" | b"iou" | b"miou"
        | b"precision" | b"prec" | b"recall" | b"psnr" | b"ssim" | b"reward" | b"rew"
        | b"return" | b"rouge" | b"score" | b"elbo" => Meaning::Metric,
        stem if is_error(stem) => Meaning::Metric,
        b"lr" | b"rate" => Meaning::LearningRate,
        b"time" | b"timestamp" | b"runtime" | b"eta" | b"elapsed" | b"duration" | b"ms"
        | b"sec" | b"second" | b"seconds" | b"speed" | b"throughput" | b"fps" | b"iterations"
        | b"data" | b"mem" | b"memory" | b"size" | b"weight" | b"scale" | b"coef"
        | b"threshold" | b"seed" | b"rank" | b"pid" | b"id" | b"v" | b"hp" | b"parameters"
        | b"params" | b"flos" | b"code" | b"version" => Meaning::NoMetric,
        b"global" | b"num" | b"current" | b"trainer" | b"average" | b"avg" | b"mean" | b"the"
        | b"a" | b"and" | b"with" | b"of" | b"is" | b"at" | b"has" | b"set" | b"info"
        | b"debug" | b"warning" | b"root" | b"done" | b"finished" | b"completed" | b"s" => {
            Meaning::Filler
        }
        _ => Meaning::Unknown,
    }
}

/// Whether a word in lower case names a metric that a training minimizes.
fn is_error(word: &[u8]) -> bool {
    word.ends_with(b"loss")
        || matches!(word, b"losses" | b"cost" | b"nll" | b"xent" | b"ppl" | b"perplexity" | b"bpc")
        || matches!(word, b"mse" | b"rmse" | b"mae" | b"err" | b"error" | b"wer" | b"cer" | b"fid")
}

fn words(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    name.split(|byte| !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
}

/// The split that one of the words of a name means.
pub(super) fn split_in(name: &[u8]) -> Option<Split> {
    words(name).find_map(|word| match meaning_of_word(word) {
        Meaning::Split(split) => Some(split),
        _ => None,
    })
}

/// Whether a name is the usual one of a loss or a score.
pub(crate) fn is_metric(name: &str) -> bool {
    meaning_of(name.as_bytes()) == Meaning::Metric
}

/// Whether a metric was measured on data that the training has not seen.
pub(crate) fn is_of_validation(name: &str) -> bool {
    split_in(name.as_bytes()).is_some_and(|split| split != Split::Train)
}

pub(crate) fn is_better_when_low(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    words(name.as_bytes()).any(|word| {
        let letters = word.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
        is_error(&word[..letters]) || matches!(word, b"l1" | b"l2")
    })
}

/// One spelling for the names of one metric: `val_loss` for `eval/loss` and for `Loss/valid`, and
/// `loss` for `train_loss`.
pub(crate) fn key_of(name: &str) -> String {
    let name = name.to_lowercase().replace('@', "");
    let name = name.replace("learning_rate", "lr").replace("accuracy", "acc");
    let split = split_in(name.as_bytes()).filter(|split| *split != Split::Train);
    let own = name.split(|letter: char| !letter.is_alphanumeric()).filter(|word| {
        let meaning = meaning_of_word(word.as_bytes());
        !word.is_empty() && !matches!(meaning, Meaning::Split(_) | Meaning::Epoch | Meaning::Step)
    });
    split.map(Split::word).into_iter().chain(own).collect::<Vec<_>>().join("_")
}
