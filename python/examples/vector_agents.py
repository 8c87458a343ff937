"""Three agents fill one vector store. One is killed and one is paused, each just before a write.

    pip install huggingface_hub numpy onnxruntime 'tokenizers>=1,<2'
    python examples/vector_agents.py

The first run downloads all-MiniLM-L6-v2 (90 MB). The program fails unless every document was written exactly
once and is the best match for a question in other words. The documents and questions are model-written.
"""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
import tempfile
from typing import Any

import numpy
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

import redfence

MODEL = "Xenova/all-MiniLM-L6-v2"
TTL = 3.0

QUESTIONS = {
    "The customer is allergic to peanuts.": "Which food makes our client ill?",
    "Invoices must be paid within thirty days.": "When is a bill due?",
    "The database is backed up every night.": "How often do we save a copy of our tables?",
    "Our flight to Lisbon departs at dawn.": "When does the plane leave for Portugal?",
    "The puppy needs its rabies vaccination.": "Should the dog see a vet?",
    "Heavy rain is forecast for the weekend.": "Will I need an umbrella on Saturday?",
    "The van's brakes were replaced in March.": "When was the vehicle repaired?",
    "Passwords need at least twelve characters.": "What are the rules for login credentials?",
    "The orchestra rehearses a symphony on Mondays.": "When do the musicians practise?",
    "Tomato seedlings grow best in full sun.": "Where should I plant vegetables?",
    "The striker scored twice in the final.": "Who got the goals in the football match?",
    "Employees get twenty-five days of annual leave.": "How much vacation do staff have?",
}


class Embedder:
    """Mean-pooled sentence embeddings."""

    def __init__(self) -> None:
        self._tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self._model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)

    def __call__(self, text: str) -> Any:
        padded = self._tokenizer.encode(text)
        ids = numpy.array([padded.ids[: sum(padded.attention_mask)]], dtype=numpy.int64)
        inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
        return self._model.run(None, inputs)[0][0].mean(axis=0)


def work(directory: str, name: str, fault: str = "") -> None:
    """One agent. It sends itself the signal `fault` while it works on its third document."""
    rf, embed = redfence.shared(directory=directory), Embedder()
    embedded = itertools.count(1)

    def ingest(claim: Any) -> None:
        key, text = f"documents/{claim.task}", claim.payload.decode()
        with rf.lock(key, ttl=TTL) as lease:
            item = rf.memory.read(key, lease=lease)
            if not item.exists:
                vector = embed(text)
                if fault and next(embedded) == 3:
                    print(f"{name} gets {fault} while it holds {key}", flush=True)
                    signal.raise_signal(signal.Signals[fault])
                document = {"text": text, "agent": name}
                rf.memory.write(key, document, expected=item.version, embedding=vector, lease=lease)

    rf.tasks("ingest").work(ingest, holder=name, lease=TTL)


def run_agents(directory: str) -> None:
    command = [sys.executable, __file__, directory]
    killed = subprocess.Popen([*command, "agent-1", "SIGKILL"])
    paused = subprocess.Popen([*command, "agent-2", "SIGSTOP"])
    try:
        # The third agent would otherwise finish everything before the faults happen.
        killed.wait()
        os.waitpid(paused.pid, os.WUNTRACED)
        subprocess.run([*command, "agent-3"], check=True)
        paused.send_signal(signal.SIGCONT)
        if (killed.returncode, paused.wait()) != (-signal.SIGKILL, 0):
            raise SystemExit("an agent failed")
    finally:
        killed.kill()
        paused.kill()


def main() -> None:
    embed = Embedder()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, redfence.shared(directory=folder) as rf:
        for number, text in enumerate(QUESTIONS):
            rf.tasks("ingest").add(f"{number:02}", text)
        run_agents(folder)
        versions = [item.version for item in rf.memory.search(prefix="documents/")]
        found = 0
        for text, question in QUESTIONS.items():
            [best] = rf.memory.query(embed(question), prefix="documents/", limit=1)
            print(f"{best.score:.2f}  {question}  {best.value}")
            found += best.value is not None and best.value["text"] == text
    print(f"Of {len(QUESTIONS)} documents, {versions.count(1)} were written once and {found} found by meaning.")
    if versions != [1] * len(QUESTIONS) or found != len(QUESTIONS):
        raise SystemExit(1)


if __name__ == "__main__":
    if sys.argv[1:]:
        work(*sys.argv[1:])
    else:
        main()
