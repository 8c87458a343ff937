"""Parallel tool calls in one locked turn of the OpenAI Agents SDK. Needs no API key: python openai_tools.py"""

from __future__ import annotations

import asyncio
import json
import threading
from typing import Any, NoReturn

from agents import Agent, Model, ModelResponse, Runner, Usage, function_tool, set_tracing_disabled
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage, ResponseOutputText
from scenario import rf

NOTES = ["likes tea", "lives in Lisbon", "has a cat"]


class Scripted(Model):
    """Calls its tool once for each note, and then counts the calls that have succeeded."""

    async def get_response(self, system_instructions: str | None, input: Any, *args: Any, **kwargs: Any) -> Any:
        results = [item["output"] for item in input if item.get("type") == "function_call_output"]
        output: list[Any] = []
        if results:
            text = ResponseOutputText(type="output_text", text=str(results.count("saved")), annotations=[])
            output.append(
                ResponseOutputMessage(id="1", type="message", role="assistant", status="completed", content=[text])
            )
        else:
            for note in NOTES:
                call = {"name": "remember", "call_id": note, "arguments": json.dumps({"note": note})}
                output.append(ResponseFunctionToolCall(type="function_call", **call))
        return ModelResponse(output=output, usage=Usage(), response_id=None)

    def stream_response(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NotImplementedError("this example does not stream")


@function_tool
def remember(note: str) -> str:
    rf.memory.update("notes", lambda notes: [*(notes or []), note])
    return "saved"


all_have_read = threading.Barrier(len(NOTES))


@function_tool(name_override="remember")
def remember_in_two_steps(note: str) -> str:
    notes = rf.memory.get("notes", [])
    # Like slow work, this makes the calls overlap.
    all_have_read.wait(60)
    rf.memory.write("notes", [*notes, note])
    return "saved"


async def main() -> None:
    for label, tool in (("update", remember), ("get and write", remember_in_two_steps)):
        rf.memory.remove("notes")
        async with rf.asynchronous.lock("chats/42"):
            result = await Runner.run(Agent(name="assistant", model=Scripted(), tools=[tool]), "Remember me.")
        print(f"{label}: {result.final_output} calls succeeded, {len(rf.memory.get('notes'))} notes kept")


set_tracing_disabled(True)
asyncio.run(main())
