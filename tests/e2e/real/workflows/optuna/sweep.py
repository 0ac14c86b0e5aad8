"""Adds so many trials to a study, and prints the values of all."""

import os
import sys

import optuna

sampler = optuna.samplers.RandomSampler(int(os.environ.get("SLURM_ARRAY_TASK_ID", "0")))
study = optuna.create_study(
    study_name="rates", storage="sqlite:///study.db", sampler=sampler, load_if_exists=True
)
study.optimize(lambda trial: trial.suggest_float("x", -9, 9) ** 2, n_trials=int(sys.argv[1]))
print(sorted(trial.value for trial in study.trials if trial.value is not None))
