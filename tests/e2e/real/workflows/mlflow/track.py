"""Records a run with metrics and an artifact."""

import sys

import mlflow

mlflow.set_tracking_uri("sqlite:///mlflow.db")
with mlflow.start_run(run_name=sys.argv[1]):
    for step in range(20):
        mlflow.log_metric("loss", 1 / (step + 1), step)
    mlflow.log_text(sys.argv[1], "note.txt")
