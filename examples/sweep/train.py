"""Trains a small neural network to tell two spirals apart. It needs only Python itself."""

import argparse
import json
import math
import random
import time
from pathlib import Path

HIDDEN = 16
BATCH = 16

Sample = tuple[float, float, int]


def spirals(count: int) -> list[Sample]:
    samples = []
    for number in range(count):
        label, radius = number % 2, random.uniform(0.3, 2.0)
        angle = 2.2 * radius + math.pi * label + random.gauss(0, 0.3)
        samples.append((radius * math.cos(angle), radius * math.sin(angle), label))
    return samples


class Network:
    """Each hidden unit has two weights for its inputs, a bias, and a weight for its output."""

    def __init__(self) -> None:
        self.units = [[random.gauss(0, 1) for _ in range(4)] for _ in range(HIDDEN)]

    def predict(self, x: float, y: float) -> tuple[list[float], float]:
        """Returns the values of the hidden units, and the probability of the label 1."""
        hidden = [math.tanh(a * x + b * y + bias) for a, b, bias, _ in self.units]
        score = sum(value * unit[3] for value, unit in zip(hidden, self.units))
        return hidden, 0.5 + 0.4999 * math.tanh(score / 2)

    def learn(self, batch: list[Sample], rate: float) -> None:
        for x, y, label in batch:
            hidden, probability = self.predict(x, y)
            change = rate * (probability - label) / len(batch)
            for value, unit in zip(hidden, self.units):
                slope = unit[3] * (1 - value * value)
                for at, factor in enumerate([slope * x, slope * y, slope, value]):
                    unit[at] -= change * factor

    def judge(self, samples: list[Sample]) -> tuple[float, float]:
        """Returns the loss and the accuracy."""
        right = [abs(1 - label - self.predict(x, y)[1]) for x, y, label in samples]
        loss = -sum(map(math.log, right)) / len(right)
        return loss, sum(probability > 0.5 for probability in right) / len(right)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lr", type=float, default=0.1)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--pause", type=float, default=0, help="seconds after each report")
    options = parser.parse_args()
    random.seed(options.seed)
    training, validation, network = spirals(256), spirals(128), Network()

    for step in range(1, options.steps + 1):
        network.learn(random.sample(training, BATCH), options.lr)
        if step % 25 == 0:
            loss, _ = network.judge(training)
            val_loss, val_acc = network.judge(validation)
            print(f"step {step}: loss {loss:.4f}, val_loss {val_loss:.4f}, val_acc {val_acc:.3f}")
            time.sleep(options.pause)
    Path("model.json").write_text(json.dumps(network.units))


if __name__ == "__main__":
    main()
