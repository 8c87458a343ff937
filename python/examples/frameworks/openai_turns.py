"""One turn at a time in the OpenAI Agents SDK. Needs no API key: python openai_turns.py"""

from __future__ import annotations

import asyncio
import tempfile
from contextlib import closing
from typing import Any, NoReturn

from agents import Agent, Model, ModelResponse, Runner, SQLiteSession, Usage, set_tracing_disabled
from openai.types.responses import ResponseOutputMessage, ResponseOutputText
from scenario import compare, rf, scripted_reply


class Scripted(Model):
    async def get_response(self, system_instructions: str | None, input: Any, *args: Any, **kwargs: Any) -> Any:
        reply = await asyncio.to_thread(scripted_reply, input)
        text = ResponseOutputText(type="output_text", text=reply, annotations=[])
        message = ResponseOutputMessage(id="1", type="message", role="assistant", status="completed", content=[text])
        return ModelResponse(output=[message], usage=Usage(), response_id=None)

    def stream_response(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NotImplementedError("this example does not stream")


set_tracing_disabled(True)
folder = tempfile.TemporaryDirectory()
database = f"{folder.name}/sessions.db"
agent = Agent(name="assistant", model=Scripted())


async def answer(chat: str, text: str) -> str:
    with closing(SQLiteSession(chat, database)) as session:
        result = await Runner.run(agent, text, session=session)
    return result.final_output


async def answer_in_turn(chat: str, text: str) -> str:
    async with rf.asynchronous.lock(f"chats/{chat}"):
        return await answer(chat, text)


with folder:
    asyncio.run(compare(answer, answer_in_turn))
