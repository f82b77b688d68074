"""Makes real embeddings for the measurements of vector search.

Embeds definitions from WordNet (Debian: wordnet-base) with all-MiniLM-L6-v2 on one core. It takes
the shortest definitions of four words or more, which resemble questions in length and cost the
least. The output is embeddings.f32: rows of 384 little-endian floats, in a fixed random order.
"""

import argparse
import random
import sys
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
BATCH = 32


def definitions(wordnet: Path, count: int) -> list[str]:
    """Returns distinct definitions, without their usage examples."""
    found = set()
    for part in ("noun", "verb", "adj", "adv"):
        for line in (wordnet / f"data.{part}").read_text().splitlines():
            text = line.partition(" | ")[2].partition('; "')[0].strip()
            if len(text.split()) >= 4:
                found.add(text)
    if len(found) < count:
        sys.exit(f"WordNet has only {len(found)} such definitions; lower --count.")
    texts = sorted(found, key=lambda text: (len(text), text))[:count]
    random.Random(1).shuffle(texts)
    return texts


def embed(texts: list[str]) -> np.ndarray:
    """Returns one row of length 1 for each text."""
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.padding = None
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
    pipeline = tokenizer.compile()
    tokens = [pipeline.encode(text).ids for text in texts]
    # Texts of equal length share a batch, so no time goes into padding.
    by_length: dict[int, list[int]] = {}
    for row, ids in enumerate(tokens):
        by_length.setdefault(len(ids), []).append(row)
    vectors = np.zeros((len(texts), DIMENSIONS), dtype="<f4")
    done = 0
    for _, rows in sorted(by_length.items()):
        for start in range(0, len(rows), BATCH):
            batch = rows[start : start + BATCH]
            words = np.array([tokens[row] for row in batch], dtype=np.int64)
            inputs = {
                "input_ids": words,
                "attention_mask": np.ones_like(words),
                "token_type_ids": np.zeros_like(words),
            }
            vectors[batch] = session.run(None, inputs)[0].mean(axis=1)
            done += len(batch)
            print(f"\r{done} of {len(texts)}", end="", file=sys.stderr)
    print(file=sys.stderr)
    vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
    return vectors


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--count", type=int, default=60_000)
    parser.add_argument("--wordnet", type=Path, default=Path("/usr/share/wordnet"))
    args = parser.parse_args()
    vectors = embed(definitions(args.wordnet, args.count))
    args.folder.mkdir(parents=True, exist_ok=True)
    vectors.tofile(args.folder / "embeddings.f32")


if __name__ == "__main__":
    main()
