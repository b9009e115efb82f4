"""Trains the model of risk.sql on synthetic payments, and generates other payments for the job to score.

pip install scikit-learn skl2onnx
python risk.py DIRECTORY
"""

import random
import sys
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import numpy
from skl2onnx import to_onnx
from sklearn.ensemble import RandomForestClassifier

CARDS = 100
START_SECONDS = 1_772_323_200
DAY_SECONDS = 86_400


@dataclass(frozen=True)
class Payment:
    seconds: int
    card: int
    amount: int
    abroad: bool
    is_fraud: bool


def generate(seed: int) -> list[Payment]:
    """Returns payments in time order. Fraud tends to be larger than the card's usual amount, quick, and abroad."""
    source = random.Random(seed)
    payments = []
    for card in range(CARDS):
        usual, seconds = source.uniform(10, 120), START_SECONDS
        for _ in range(40):
            is_fraud = source.random() < 0.04
            seconds += 1 + int(source.expovariate(1 / (300 if is_fraud else 20_000)))
            amount = 1 + int(usual * source.lognormvariate(1.3 if is_fraud else 0, 0.5))
            payments.append(Payment(seconds, card, amount, source.random() < (0.6 if is_fraud else 0.05), is_fraud))
    return sorted(payments, key=lambda payment: payment.seconds)


def features(payments: list[Payment]) -> list[list[float]]:
    """Computes the same features as the view `features` of risk.sql."""
    histories: dict[int, list[Payment]] = defaultdict(list)
    rows = []
    for payment in payments:
        history = histories[payment.card]
        pause = payment.seconds - history[-1].seconds if history else DAY_SECONDS
        history.append(payment)
        amounts = [earlier.amount for earlier in history[-10:]]
        rows.append([payment.amount, float(payment.abroad), payment.amount / (sum(amounts) / len(amounts)), pause])
    return rows


def prepare(directory: Path) -> tuple[RandomForestClassifier, list[Payment]]:
    """Writes risk.onnx and payments.csv, and returns their contents."""
    history = generate(seed=1)
    rows = numpy.array(features(history), dtype=numpy.float32)
    forest = RandomForestClassifier(n_estimators=30, max_depth=8, random_state=0)
    forest.fit(rows, [int(payment.is_fraud) for payment in history])
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "risk.onnx").write_bytes(to_onnx(forest, rows[:1]).SerializeToString())

    payments = generate(seed=2)
    with (directory / "payments.csv").open("w") as file:
        print("id,card,amount,abroad,at", file=file)
        for number, payment in enumerate(payments):
            at = datetime.fromtimestamp(payment.seconds, UTC).isoformat()
            print(number, payment.card, payment.amount, str(payment.abroad).lower(), at, sep=",", file=file)
    return forest, payments


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    prepare(Path(sys.argv[1]))
