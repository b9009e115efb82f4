"""Trains and exports the models of models.rs, and writes the predictions of scikit-learn to expected.json."""

import importlib.util
import json
import runpy
import sys
from pathlib import Path

import numpy as np
from skl2onnx import to_onnx
from skl2onnx.common.data_types import FloatTensorType, StringTensorType
from sklearn.compose import ColumnTransformer
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LinearRegression, LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

directory, example = map(Path, sys.argv[1:])
random = np.random.default_rng(1)


def sample(rows):
    x = np.column_stack(
        [random.normal(size=rows), random.integers(0, 1000, rows), random.integers(0, 2, rows), random.random(rows)]
    ).round(2)
    return x, random.choice(["web", "shop", "café"], rows)


def export(name, model, example=None, **arguments):
    (directory / f"{name}.onnx").write_bytes(to_onnx(model, example, **arguments).SerializeToString())


(x, channel), (new_x, new_channel) = sample(500), sample(5000)
y = 2 * x[:, 0] + x[:, 1] / 300 - x[:, 2] + x[:, 3] + random.normal(size=len(x)) / 4
floats = x[:1].astype(np.float32)
expected = {}

regression = LinearRegression().fit(x, y)
export("regression", regression, floats)
export("regression64", regression, x[:1])
export("one_row", regression, initial_types=[("X", FloatTensorType([1, 4]))])
expected["regression"] = regression.predict(new_x)
retrained = LinearRegression().fit(x, 10 - y)
export("retrained", retrained, floats)
expected["retrained"] = retrained.predict(new_x)

# The labels are neither positions nor in order of appearance.
grade = np.digitize(y, [0.5, 2.5])
for name, labels in [("forest", np.array([30, -5, 7])), ("named", np.array(["low", "medium", "high"]))]:
    forest = RandomForestClassifier(n_estimators=15, max_depth=5, random_state=0).fit(x, labels[grade])
    export(f"{name}_zipmap", forest, floats)
    export(name, forest, floats, options={"zipmap": False})
    expected[f"{name}.label"] = forest.predict(new_x)
    for index, column in enumerate(forest.predict_proba(new_x).T):
        expected[f"{name}.{index}"] = column

pipeline = make_pipeline(StandardScaler(), LogisticRegression()).fit(x, y > 1.5)
export("pipeline", pipeline, floats)
expected["pipeline"] = pipeline.predict_proba(new_x)[:, 1]


def mixed(x, channel):
    return np.array(list(zip(channel.tolist(), x[:, 0])), dtype=object)


columns = ColumnTransformer([("category", OneHotEncoder(), [0]), ("number", StandardScaler(), [1])])
encoded = make_pipeline(columns, LinearRegression()).fit(mixed(x, channel), y + 3 * (channel == "café"))
inputs = [("channel", StringTensorType([None, 1])), ("a", FloatTensorType([None, 1]))]
export("encoded", encoded, initial_types=inputs)
expected["encoded"] = encoded.predict(mixed(new_x, new_channel))

with (directory / "rows.json").open("w") as file:
    for number, ((a, b, c, d), name) in enumerate(zip(new_x, new_channel)):
        print(json.dumps({"id": number, "a": a, "b": int(b), "c": bool(c), "d": d, "channel": name}), file=file)

risk = runpy.run_path(str(example))
forest, payments = risk["prepare"](directory)
expected["risk"] = forest.predict_proba(risk["features"](payments))[:, 1]
expected["is_fraud"] = np.array([payment.is_fraud for payment in payments])

(directory / "expected.json").write_text(json.dumps({name: values.tolist() for name, values in expected.items()}))
package = Path(importlib.util.find_spec("onnxruntime").origin).parent
print(next(package.glob("capi/libonnxruntime.so*")), end="")
