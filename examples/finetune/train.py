"""Fine-tunes a small text encoder to tell good reviews from bad ones.

It saves checkpoints in runs/, and continues from the last one if there is one.
"""

import argparse
import itertools
from pathlib import Path

from transformers import (
    AutoModelForSequenceClassification,
    AutoTokenizer,
    Trainer,
    TrainingArguments,
    set_seed,
)
from transformers.trainer_utils import get_last_checkpoint

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
RUNS = Path("runs")

SUBJECTS = ["film", "book", "meal", "hotel", "concert", "game", "talk", "trip"]
OPINIONS = [
    ["awful", "boring", "a waste of time", "disappointing"],
    ["great", "delightful", "worth every cent", "better than I hoped"],
]


def reviews() -> list[tuple[str, int]]:
    """Returns texts with their labels: 0 for a bad review, 1 for a good one."""
    return [
        (f"The {subject} was {opinion}.", label)
        for label, opinions in enumerate(OPINIONS)
        for subject, opinion in itertools.product(SUBJECTS, opinions)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=8, help="train up to this step")
    parser.add_argument("--model", default=MODEL, help="a name on the Hub, or a folder")
    args = parser.parse_args()

    set_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(args.model)
    model = AutoModelForSequenceClassification.from_pretrained(args.model, num_labels=2)
    # Training only the top of the model keeps the optimizer's state small.
    model.base_model.embeddings.requires_grad_(False)
    model.base_model.encoder.layer[:-1].requires_grad_(False)

    trainer = Trainer(
        model=model,
        args=TrainingArguments(
            output_dir=str(RUNS),
            max_steps=args.steps,
            learning_rate=5e-4,
            lr_scheduler_type="constant",
            logging_steps=4,
            save_steps=4,
            save_total_limit=1,
            disable_tqdm=True,
            report_to="none",
        ),
        train_dataset=[{**tokenizer(text), "label": label} for text, label in reviews()],
        processing_class=tokenizer,
    )
    checkpoint = get_last_checkpoint(RUNS) if RUNS.is_dir() else None
    print(f"resuming from {checkpoint}" if checkpoint else "starting at step 0", flush=True)
    trainer.train(resume_from_checkpoint=checkpoint)
    print(f"finished at step {trainer.state.global_step}")


if __name__ == "__main__":
    main()
