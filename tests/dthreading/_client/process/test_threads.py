# SPDX-License-Identifier: Apache-2.0
"""The tokens of threads and tasks."""

import asyncio
import threading

from dthreading._client.process import threads
from dthreading._client.process.threads import Ticket, thread_token
from tests.dthreading.conftest import WAIT_S


def test_tokens_are_not_reused_after_threads_end(background):
    own = thread_token()
    others = [background(thread_token).result() for _ in range(3)]
    assert len({own, *others, threads.new_token()}) == 5
    assert thread_token() == own


def test_token_of_reserves_token_for_thread_that_has_none(background):
    reserved = threading.Event()
    thread = background(lambda: reserved.wait(WAIT_S) and thread_token())
    token = threads.token_of(thread.ident)
    reserved.set()
    assert thread.result() == token


def test_name_of_thread_is_shortened_and_ends_with_it(background):
    def named():
        threading.current_thread().name = "x" * 1000
        return thread_token(), threads.name_of(thread_token())

    token, name = background(named).result()
    assert name == f"thread '{'x' * threads.NAME_CHARACTERS_MAX}'"
    assert threads.name_of(token) == ""


def test_ticket_leads_to_its_task_while_it_is_referenced():
    async def main():
        task = asyncio.current_task()
        task.set_name("payer")
        ticket = Ticket(task)
        token = ticket.token
        assert (threads.task_of(token), threads.name_of(token)) == (task, "task 'payer'")
        del ticket
        assert threads.task_of(token) is None

    asyncio.run(main())


def test_thread_token_follows_rename() -> None:
    """This includes a thread that has played another process and has its own token again."""
    own = threads.thread_token()
    assert threads.rename(threads.new_token()) == threads.token_of(threading.get_ident()) != own
    assert threads.rename(own) == threads.token_of(threading.get_ident()) == own


def test_token_of_while_another_thread_gets_its_token(background, during_weak_loop):
    own, alive = thread_token(), []
    during_weak_loop(lambda: alive.append(background(lambda: threads._local.alive).result()))
    assert threads.token_of(threading.get_ident()) == own
