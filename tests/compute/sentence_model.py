"""Batch tasks that embed texts with a real model, which is downloaded from Hugging Face."""

from functools import cache

import numpy as np

from penstock import task

MODEL = "Xenova/all-MiniLM-L6-v2"


@cache
def load_model():
    import onnxruntime
    from huggingface_hub import hf_hub_download
    from tokenizers import Tokenizer

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.padding = None
    return tokenizer.compile(), session


def encode(texts):
    if not texts:
        return np.empty((0, 384), "f4")
    tokenizer, session = load_model()
    tokens = [tokenizer.encode(text).ids for text in texts]
    ids = np.zeros((len(texts), max(map(len, tokens))), "i8")
    for row, each in zip(ids, tokens, strict=True):
        row[: len(each)] = each
    (states,) = session.run(None, {"input_ids": ids, "attention_mask": np.sign(ids), "token_type_ids": 0 * ids})
    sums = states.sum(axis=1, where=ids[..., None] > 0)
    return sums / np.linalg.norm(sums, axis=1, keepdims=True)


@task(queue="embed", batch=True)
def embed(jobs):
    return encode([job["text"] for job in jobs])


@task(queue="embed_mpi", batch=True, ranks="all")
def embed_mpi(comm, jobs):
    return encode([job["text"] for job in jobs])
