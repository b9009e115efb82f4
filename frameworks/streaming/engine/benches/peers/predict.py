"""The peer of predict.rs: trains a forest, and runs it with ONNX Runtime on one thread.

Prints the path of the library. Then, for each model name on standard input, predicts all rows, writes the scores, and
prints the seconds.
"""

import sys
import time
from pathlib import Path

import numpy
import onnxruntime
from skl2onnx import to_onnx
from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier

TRAINING_ROWS = 10_000


def main(directory: Path, rows: int, features: int, batch_rows: int) -> None:
    values, labels = make_classification(TRAINING_ROWS + rows, features, n_informative=5, random_state=0)
    forest = RandomForestClassifier(n_estimators=50, max_depth=10, random_state=0)
    forest.fit(values[:TRAINING_ROWS], labels[:TRAINING_ROWS])
    values[TRAINING_ROWS:].astype("<f8").tofile(directory / "features")
    floats = values[TRAINING_ROWS:].astype(numpy.float32, order="C")
    batches = [floats[start : start + batch_rows] for start in range(0, rows, batch_rows)]

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    sessions = {}
    for name in ["tensor", "zipmap"]:
        model = to_onnx(forest, floats[:1], options={"zipmap": name == "zipmap"}).SerializeToString()
        (directory / f"{name}.onnx").write_bytes(model)
        sessions[name] = onnxruntime.InferenceSession(model, options)
    print(next(Path(onnxruntime.__file__).parent.glob("capi/libonnxruntime.so*")), flush=True)

    for name in map(str.strip, sys.stdin):
        session = sessions[name]
        outputs = [session.get_outputs()[1].name]
        scores = []
        started = time.perf_counter()
        for batch in batches:
            (result,) = session.run(outputs, {"X": batch})
            scores.append([row[1] for row in result] if name == "zipmap" else result[:, 1])
        seconds = time.perf_counter() - started
        numpy.concatenate(scores).astype("<f8").tofile(directory / "scores")
        print(seconds, flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
